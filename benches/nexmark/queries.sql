-- 0 pass through
SELECT auction, bidder, price, ts, extra FROM bids;

-- 1 currency conversion
SELECT auction, bidder, price * 0.908 AS euros, ts, extra FROM bids;

-- 2 selection
SELECT auction, price FROM bids WHERE MOD(auction, 123) = 0;

-- 3 local item suggestion
SELECT name, city, state, a.id FROM auctions a JOIN persons p ON seller = p.id
WHERE category = 10 AND state IN ('or', 'id', 'ca');

-- 4 average price for a category
WITH sales AS (
  SELECT category, MAX(price) AS price
  FROM auctions a JOIN bids b ON id = auction AND b.ts BETWEEN a.ts AND expires GROUP BY id, category)
SELECT category, AVG(price) FROM sales GROUP BY category;

-- 5 hot items
WITH counts AS (
  SELECT window_start, window_end, auction, COUNT(*) AS n
  FROM TABLE(HOP(TABLE bids, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
  GROUP BY window_start, window_end, auction),
peaks AS (SELECT window_start, window_end, MAX(n) AS peak FROM counts GROUP BY window_start, window_end)
SELECT auction, n FROM counts c JOIN peaks p
ON c.window_start = p.window_start AND c.window_end = p.window_end AND n >= peak;

-- 6 average selling price by seller
WITH sales AS (
  SELECT id, seller, expires, MAX(price) AS price
  FROM auctions a JOIN bids b ON id = auction AND b.ts BETWEEN a.ts AND expires GROUP BY id, seller, expires),
recent AS (SELECT *, ROW_NUMBER() OVER (PARTITION BY seller ORDER BY expires DESC, id DESC) AS age FROM sales)
SELECT seller, AVG(price) FROM recent WHERE age <= 10 GROUP BY seller;

-- 7 highest bid
WITH peaks AS (
  SELECT window_end, MAX(price) AS peak
  FROM TABLE(TUMBLE(TABLE bids, DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY window_start, window_end)
SELECT auction, bidder, price, ts, extra FROM bids JOIN peaks
ON price = peak AND ts BETWEEN window_end - INTERVAL '10' SECOND AND window_end;

-- 8 monitor new users
WITH newcomers AS (
  SELECT window_start, window_end, id, name
  FROM TABLE(TUMBLE(TABLE persons, DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY window_start, window_end, id, name),
sellers AS (
  SELECT window_start, window_end, seller
  FROM TABLE(TUMBLE(TABLE auctions, DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY window_start, window_end, seller)
SELECT id, name, n.window_start FROM newcomers n JOIN sellers s
ON id = seller AND n.window_start = s.window_start AND n.window_end = s.window_end;

-- 11 user sessions
SELECT bidder, COUNT(*), SESSION_START(ts, INTERVAL '10' SECOND), SESSION_END(ts, INTERVAL '10' SECOND)
FROM bids GROUP BY bidder, SESSION(ts, INTERVAL '10' SECOND);

-- 12 processing time windows
WITH arrivals AS (SELECT bidder, PROCTIME() AS arrived FROM bids)
SELECT bidder, COUNT(*), window_start, window_end
FROM TABLE(TUMBLE(TABLE arrivals, DESCRIPTOR(arrived), INTERVAL '10' SECOND))
GROUP BY bidder, window_start, window_end;

-- 20 expand bid with auction
SELECT b.*, item_name, description, initial_bid, reserve, a.ts AS opened, expires, seller, category, a.extra AS details
FROM bids b JOIN auctions a ON auction = id WHERE category = 10;
