"""Orders in memory, on FastAPI. One request ends the service, one takes long, and two are answered by chance.

uvicorn orders:app
"""

import os
import time
import uuid

from fastapi import FastAPI, Response

app = FastAPI()
orders: list[str] = []


@app.get("/orders")
async def read_orders() -> list[str]:
    return orders


@app.post("/orders", status_code=201)
async def order(what: str) -> dict[str, int]:
    orders.append(what)
    return {"count": len(orders)}


@app.post("/imports")
async def import_orders() -> None:
    os._exit(1)  # as a fault in a library written in C ends a process


@app.post("/reports")
def report(months: int) -> None:
    for _ in range(months):
        time.sleep(0.25)


@app.post("/tickets", status_code=201)
async def open_ticket() -> dict[str, str]:
    return {"ticket": str(uuid.uuid4())}


@app.post("/visits")
async def visit(response: Response) -> None:
    response.headers["X-Ticket"] = str(uuid.uuid4())
