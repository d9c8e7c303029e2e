DROP SCHEMA IF EXISTS quorate_bench CASCADE;
CREATE SCHEMA quorate_bench;
SET search_path = quorate_bench;
CREATE TABLE orders AS SELECT n::bigint AS customer, 1::bigint AS amount FROM generate_series(1, :rows) n;
CREATE TABLE totals AS SELECT customer, amount AS total FROM orders;
ALTER TABLE totals ADD PRIMARY KEY (customer);
CREATE FUNCTION add_order() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO quorate_bench.totals VALUES (NEW.customer, NEW.amount)
    ON CONFLICT (customer) DO UPDATE SET total = totals.total + NEW.amount;
    RETURN NULL;
END $$;
CREATE TRIGGER add_order AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION add_order();
VACUUM ANALYZE totals;
