\set customer random(1, :rows)
INSERT INTO quorate_bench.orders VALUES (:customer, 1);
