"""What chance and clocks do to copies: answered, or only stored; and a read that changes something.

uvicorn lottery:app
"""

import asyncio
import random
import time
from pathlib import Path

from fastapi import FastAPI, HTTPException, Response
from fastapi.responses import StreamingResponse

SECONDS_VALID = 5

app = FastAPI()
numbers: list[float] = []
visits = {"count": 0}


@app.get("/numbers")
async def read_numbers():
    return numbers


@app.post("/numbers", status_code=201)
async def add(number: float):
    numbers.append(number)
    return {"count": len(numbers)}


@app.post("/draws", status_code=201)
async def draw():
    numbers.append(random.random())
    return {"number": numbers[-1]}


@app.post("/tickets", status_code=201)
async def buy_ticket(number: float):
    numbers.append(number)
    return {"valid_until": time.time() // SECONDS_VALID * SECONDS_VALID + SECONDS_VALID}


@app.post("/admissions", status_code=201)
async def admit(number: float, valid_until: float):
    if time.time() > valid_until:
        raise HTTPException(401)
    numbers.append(number)
    return {"count": len(numbers)}


@app.post("/forms")
async def take_form(number: float, valid_until: float):
    valid = time.time() <= valid_until
    numbers.extend([number] * valid)
    return Response(status_code=302, headers={"Location": "/numbers" if valid else "/login"})


@app.post("/bets", status_code=201)
async def bet(number: float, odds_file: str, response: Response):
    """Goes by what is outside the service."""
    odds = await asyncio.to_thread(Path(odds_file).read_text)
    if odds == "closed":
        response.status_code = 200
    else:
        numbers.append(number)
    return {"odds": odds}


@app.post("/stakes", status_code=201)
async def stake(stake_file: str):
    numbers.append(float(await asyncio.to_thread(Path(stake_file).read_text)))
    return {"stake": numbers[-1]}


@app.post("/sealed-draws", status_code=201)
async def draw_sealed():
    numbers.append(random.random())
    return {"ok": True}


@app.post("/printouts")
async def print_out(pages: int):
    async def each_page():
        for page in range(pages):
            numbers[:] = [page + 1]
            yield bytes(64 * 1024)
            await asyncio.sleep(0)

    return StreamingResponse(each_page())


@app.get("/visits")
async def visit():
    visits["count"] += 1
    return {"ok": True}


@app.get("/snapshot")
async def save():
    return {"numbers": numbers, "visits": visits["count"]}


@app.put("/snapshot")
async def load(state: dict):
    numbers[:] = state["numbers"]
    visits["count"] = state["visits"]
