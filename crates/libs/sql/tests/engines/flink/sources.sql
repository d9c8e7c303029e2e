-- Out of order, but never late.
CREATE SOURCE bids (id INT, item STRING, qty INT, price DECIMAL(8, 2), ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '15' SECOND) FROM STREAM 'bids';
CREATE SOURCE asks (id INT, item STRING, qty INT, ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '15' SECOND) FROM STREAM 'asks';
CREATE SOURCE rates (item STRING, rate DECIMAL(4, 2), ts TIMESTAMP(3), PRIMARY KEY (item) NOT ENFORCED,
  WATERMARK FOR ts AS ts - INTERVAL '15' SECOND) FROM STREAM 'rates';

-- The same bids with a shorter delay, so that many are late.
CREATE SOURCE late (id INT, item STRING, qty INT, price DECIMAL(8, 2), ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '1' SECOND) FROM STREAM 'bids';

-- Within a millisecond of the bounds of windows. Each `n` is a power of two, so a sum identifies its rows.
CREATE SOURCE edges (n INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM 'edges';

CREATE SOURCE things (i INT, b BIGINT, d DECIMAL(8, 3), f DOUBLE, s STRING, num STRING, ok BOOLEAN,
  t TIMESTAMP(3), place ROW<city STRING, zip INT>, list ARRAY<INT>) FROM STREAM 'things';

-- Those of docs/reference/sql.md, without what needs a cluster.
CREATE SOURCE purchases (id BIGINT, product STRING, amount DECIMAL(10, 2), customer ROW<name STRING, city STRING>, ts TIMESTAMP(3),
  arrived AS PROCTIME(), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) FROM STREAM 'purchases';
CREATE SOURCE offers (product STRING, price DECIMAL(10, 2), ts TIMESTAMP(3), PRIMARY KEY (product) NOT ENFORCED,
  WATERMARK FOR ts AS ts) FROM STREAM 'offers';
CREATE VIEW minutes AS
SELECT product, window_start AS since, window_end AS until, window_time AS ts, SUM(amount) AS total
FROM TABLE(TUMBLE(TABLE purchases, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
GROUP BY product, window_start, window_end, window_time;

CREATE SOURCE kinds (id INT, tiny TINYINT, small SMALLINT, f FLOAT, c CHAR(3), bin BYTES, clock TIME(3), sec TIMESTAMP(0),
  fine TIMESTAMP(9), m MAP<STRING, INT>, bag MULTISET<STRING>, xs ARRAY<INT>, ys ARRAY<INT NOT NULL>, s STRING, re STRING,
  url STRING, doc STRING, WATERMARK FOR sec AS sec - INTERVAL '5' SECOND) FROM STREAM 'kinds';
