"""Places one order from Python, as src/orders.rs does. Usage: python place.py ORDER ITEM [STEP]

QUORATE_ENDPOINTS, ORDERS_URL and STOCK_URL locate the servers. With STEP, it halts there until it reads a line.
"""

import os
import sys
from urllib.parse import urlsplit

import psycopg
import pymysql
import quorate


def place(client, orders, stock, order, item, observer=None):
    """Orders one piece of an item: in PostgreSQL, MariaDB and Quorate, or in none of them."""
    with client.transaction(ttl=2, observer=observer) as tx:
        tx.postgres(orders).execute("INSERT INTO orders (id, item) VALUES (%s, %s)", [order, item])
        cursor = tx.mysql(stock).cursor()
        if not cursor.execute("UPDATE stock SET available = available - 1 WHERE item = %s AND available > 0", [item]):
            raise LookupError(f"item {item} is out of stock")
        cursor.execute("INSERT INTO reservations (order_id, item) VALUES (%s, %s)", [order, item])
        tx.put(f"orders/{order}", "placed")
        data = {"order": order, "item": item}
        tx.append("orders", quorate.Event("OrderPlaced", data, key=str(order), tags=[f"order:{order}"]))


def halt(step, transaction):
    if [step.value] == sys.argv[3:]:
        print("halted", transaction, flush=True)
        sys.stdin.readline()


def main():
    orders = psycopg.connect(os.environ["ORDERS_URL"])
    url = urlsplit(os.environ["STOCK_URL"])
    stock = pymysql.connect(
        host=url.hostname, port=url.port, user=url.username, password=url.password or "", database=url.path[1:]
    )
    with quorate.Client() as client:
        try:
            place(client, orders, stock, int(sys.argv[1]), int(sys.argv[2]), halt)
            print("placed")
        except quorate.TransactionAborted:
            print("aborted")
        except quorate.TransactionUnknown:
            print("unknown")


if __name__ == "__main__":
    main()
