"""Accounts in memory, on FastAPI as its tutorial writes a service. Some requests end badly.

uvicorn bank:app
"""

import os
import signal
import time

from fastapi import BackgroundTasks, FastAPI
from pydantic import BaseModel

SECONDS_PER_ACCOUNT = float(os.environ.get("SECONDS_PER_ACCOUNT", "0"))
"""What it takes to put one account back."""

app = FastAPI()
accounts: dict[str, int] = {}
statements: list[str] = []


class Booking(BaseModel):
    account: str
    amount: int


@app.get("/accounts")
async def read_accounts():
    return accounts


@app.post("/deposits", status_code=201)
async def deposit(booking: Booking):
    accounts[booking.account] = accounts.get(booking.account, 0) + booking.amount
    return {"balance": accounts[booking.account]}


@app.post("/withdrawals", status_code=201)
async def withdraw(booking: Booking):
    accounts[booking.account] -= booking.amount  # nobody thought of an account that is not there
    return {"balance": accounts[booking.account]}


@app.post("/statements", status_code=202)
async def order_statement(booking: Booking, tasks: BackgroundTasks):
    tasks.add_task(print_statement, booking.account)
    return {"ordered": booking.account}


def print_statement(account: str):
    statements.append(f"{account}: {accounts[account]}")


@app.post("/audits")
async def audit():
    os._exit(1)  # as a fault in a library written in C ends a process


@app.post("/forecasts")
async def forecast():
    os.kill(os.getppid(), signal.SIGKILL)  # as the kernel ends all of a container that takes too much memory
    os._exit(1)


@app.post("/interest")
def pay_interest(seconds: int):
    for _ in range(seconds * 10):
        time.sleep(0.1)
    return {"paid": len(accounts)}


@app.get("/snapshot")
async def save():
    return accounts


@app.put("/snapshot")
def load(state: dict[str, int]):
    accounts.clear()
    for account, balance in state.items():
        time.sleep(SECONDS_PER_ACCOUNT)
        accounts[account] = balance
