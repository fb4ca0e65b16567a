"""The verb `outlive sim`: many clusters on virtual time, one again, or those with planted bugs."""

from typing import Annotated, Literal

import typer

from outlive.errors import Misuse
lazy from outlive.sim import run as simulation
lazy from outlive.sim.planted import table
lazy from outlive.sim.scenario import Scenario, faults_named


def sim(
    core: Annotated[Literal["paxos", "raft"], typer.Option(help="Whose core to simulate.")] = "paxos",
    files: Annotated[bool, typer.Option("--files", help="Of a service that is replicated by its files.")] = False,
    seeds: Annotated[int, typer.Option(min=1, help="How many clusters to simulate.")] = 100,
    seed: Annotated[int | None, typer.Option(min=1, help="Replay only this seed.", rich_help_panel="Replay")] = None,
    without: Annotated[str, typer.Option(help="Faults to leave out, by commas.", rich_help_panel="Replay")] = "",
    ticks: Annotated[
        int | None, typer.Option(min=1, help="Length of the phase of faults.", rich_help_panel="Replay")
    ] = None,
    clients: Annotated[int | None, typer.Option(min=1, help="Fewer clients.", rich_help_panel="Replay")] = None,
    replicas: Annotated[int | None, typer.Option(min=1, help="Other founders.", rich_help_panel="Replay")] = None,
    planted: Annotated[bool, typer.Option("--planted", help="Show that each of a list of bugs is caught.")] = False,
) -> int:
    """Simulate whole clusters under faults, on virtual time."""
    if seed is None and (without or ticks or clients or replicas):
        raise Misuse("what to replay? - command line", "give --seed beside --without, --ticks, --clients or --replicas")
    if planted:
        return table.main()
    if seed is None:
        return simulation.batch(core, seeds, files=files)
    return simulation.replay(Scenario(core, seed, faults_named(without), ticks, clients, replicas, files))
