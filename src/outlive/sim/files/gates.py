"""Judges the gates. An answer that leaves too soon does harm only if a crash follows at once, which is rare."""

from pathlib import Path

from outlive.files.gate import Client, Gate
from outlive.files.mirror import Mirror
from outlive.sim.files.images import Images
from outlive.sim.violation import require

ONE_LIFE = "a reign belongs to one life of a sidecar"
NEWEST_REIGN = "answers leave only in the newest reign"
COUNTED = "answers leave only when what they rest on has counted"


class JudgedGate:
    """A gate that has just been opened, for a service that runs in `work`."""

    def __init__(self, gate: Gate, mirror: Mirror, work: Path, images: Images) -> None:
        self._mirror = mirror
        self._work = work
        self._images = images
        self._began = self._newest = mirror.reign.began
        self._newest_at_input = self._began
        self._gate = gate
        self._written = 0
        """How long the service's list was when the last answer was noted."""
        require(images.executors.setdefault(self._began, mirror) is mirror, ONE_LIFE, self._began)
        self._on_input, self._take_answers, self._release = gate.on_input, gate.take_answers, gate.release
        gate.on_input = self.on_input  # type: ignore[method-assign]
        gate.take_answers, gate.release = self.take_answers, self.release  # type: ignore[method-assign]

    def on_input(self) -> None:
        """Take down what a client may have known when it asked."""
        self._newest_at_input = self._images.newest_reign
        self._on_input()

    def take_answers(self) -> list[tuple[Client, bytes]]:
        """Take down what these answers may rest on."""
        answers, self._written = self._take_answers(), _length(self._work)
        self._newest = self._newest_at_input if self._gate.barrier_taken else self._images.newest_reign
        return answers

    def release(self, answers: list[tuple[Client, bytes]]) -> None:
        """Judge them as they leave."""
        if answers:
            require(self._newest <= self._began, NEWEST_REIGN, self._began, "was followed by", self._newest)
            require(_length(self._mirror.image.files) >= self._written, COUNTED, self._written, "bytes were written")
        self._release(answers)


def _length(directory: Path) -> int:
    file = directory / "list"
    return file.stat().st_size if file.exists() else 0
