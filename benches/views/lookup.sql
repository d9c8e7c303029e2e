\set customer random(1, :rows)
SELECT * FROM quorate_bench.totals WHERE customer = :customer;
