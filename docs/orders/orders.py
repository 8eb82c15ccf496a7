"""A WSGI app that stores orders in PostgreSQL and counts visits in Redis. Run it as a script to create its tables."""

from contextlib import closing
from pathlib import Path

import psycopg2
import redis

TIMEOUT_S = 2
PASSWORD = Path("/run/secrets/password").read_text().strip()


def query(statement, *values):
    database = psycopg2.connect(password=PASSWORD, connect_timeout=TIMEOUT_S)
    with closing(database), database, database.cursor() as cursor:
        cursor.execute(statement, values)
        return [row[0] for row in cursor] if cursor.description else []


def answer(method, path):
    match method, path.strip("/").split("/"):
        case "GET", ["health"]:
            return "200 OK", "well"
        case "GET", ["visits"]:
            return "200 OK", f"visit {redis.Redis('cache', socket_timeout=TIMEOUT_S).incr('visits')}"
        case "GET", ["orders"]:
            return "200 OK", " ".join(query("select item from orders order by id"))
        case "PUT", ["orders", item]:
            query("insert into orders (item) values (%s) on conflict do nothing", item)
            return "200 OK", f"ordered {item}"
    return "404 Not Found", "there is no such page"


def application(request, respond):
    try:
        status, text = answer(request["REQUEST_METHOD"], request["PATH_INFO"])
    except psycopg2.OperationalError:
        status, text = "503 Service Unavailable", "the database is unreachable"
    except redis.RedisError:
        status, text = "503 Service Unavailable", "the cache is unreachable"
    respond(status, [("Content-Type", "text/plain")])
    return [f"{text}\n".encode()]


if __name__ == "__main__":
    query("create table if not exists orders (id serial primary key, item text unique)")
    query("create table if not exists migrations (at timestamptz); insert into migrations values (now())")
