CREATE SOURCE orders (id BIGINT, customer BIGINT, product STRING, amount DECIMAL(10, 2), ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) FROM STREAM 'orders';
CREATE SOURCE payments (id BIGINT, paid DECIMAL(10, 2)) FROM STREAM 'payments';
CREATE SOURCE customers (customer BIGINT, country STRING, since TIMESTAMP(3), PRIMARY KEY (customer))
  FROM STREAM 'customers' WITH ('format' = 'upsert');
CREATE SOURCE products (product STRING, stock INT, PRIMARY KEY (product))
  FROM STREAM 'products' WITH ('format' = 'debezium-json');

CREATE MATERIALIZED VIEW totals AS
SELECT customer, COUNT(*) AS n, SUM(amount) AS total, MAX(ts) AS latest FROM orders GROUP BY customer;
CREATE MATERIALIZED VIEW regulars AS
SELECT customer, COUNT(DISTINCT product) AS products FROM orders GROUP BY customer HAVING COUNT(*) > 12;
CREATE MATERIALIZED VIEW mirror AS SELECT * FROM customers WHERE country <> 'c0';
CREATE MATERIALIZED VIEW stocks AS SELECT * FROM products;
CREATE MATERIALIZED VIEW countries AS SELECT country, COUNT(*) AS n FROM customers GROUP BY country;
CREATE MATERIALIZED VIEW settled (PRIMARY KEY (id)) AS
SELECT id, amount - paid AS due FROM orders JOIN payments USING (id);
CREATE MATERIALIZED VIEW located (PRIMARY KEY (id)) AS
SELECT id, country, stock FROM orders LEFT JOIN customers USING (customer) LEFT JOIN products USING (product);
CREATE MATERIALIZED VIEW spending AS
SELECT c.customer, country, total FROM customers c
LEFT JOIN (SELECT customer, SUM(amount) AS total FROM orders GROUP BY customer) o ON c.customer = o.customer;
CREATE MATERIALIZED VIEW minutes AS
SELECT product, window_start, window_end, SUM(amount) AS total
FROM TUMBLE(TABLE orders, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY product, window_start, window_end;
CREATE MATERIALIZED VIEW peaks AS
SELECT product, MAX(n) AS n FROM (
  SELECT product, COUNT(*) AS n FROM HOP(TABLE orders, DESCRIPTOR(ts), INTERVAL '1' MINUTE, INTERVAL '2' MINUTE)
  GROUP BY product, window_start, window_end)
GROUP BY product;
