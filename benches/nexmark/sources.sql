CREATE SOURCE events (
  kind INT,
  person ROW<id BIGINT, name STRING, email_address STRING, credit_card STRING, city STRING, state STRING,
    date_time TIMESTAMP(3), extra STRING>,
  auction ROW<id BIGINT, item_name STRING, description STRING, initial_bid BIGINT, reserve BIGINT,
    date_time TIMESTAMP(3), expires TIMESTAMP(3), seller BIGINT, category BIGINT, extra STRING>,
  bid ROW<auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING,
    date_time TIMESTAMP(3), extra STRING>,
  ts AS CASE kind WHEN 0 THEN person.date_time WHEN 1 THEN auction.date_time ELSE bid.date_time END,
  WATERMARK FOR ts AS ts - INTERVAL '4' SECOND
) FROM STREAM 'nexmark';

CREATE VIEW persons AS SELECT person.id, person.name, person.city, person.state, ts FROM events WHERE kind = 0;

CREATE VIEW auctions AS
SELECT auction.id, auction.item_name, auction.description, auction.initial_bid, auction.reserve, ts,
  auction.expires, auction.seller, auction.category, auction.extra
FROM events WHERE kind = 1;

CREATE VIEW bids AS
SELECT bid.auction, bid.bidder, bid.price, bid.channel, bid.url, ts, bid.extra FROM events WHERE kind = 2;
