"""Pull images, and keep a private image from teams that cannot pull it themselves.

An image is private if a pull with credentials brought it to the node. It then has a directory `images/ID` beside the
supervisor's socket, with an empty file for each team and credentials with which the registry has served it.

Access is recorded by image ID, so another name does not bypass it. The engine still reuses a cached layer for a team
that knows its digest, so an error must never confirm a guessed ID.
"""

import hashlib
import shutil
from pathlib import Path
from typing import NamedTuple

from executor.base.pacing import CURRENT_TEAM
from executor.process.container_plan import ContainerPlan
from executor.process.docker import DockerClient
from executor.process.driver import CannotRun, Progress


class Pull(NamedTuple):
    """A pull with credentials that is in progress, and the ids of the images that the node had before it."""

    image: str
    before: set[str]


class Images:
    """The images of one engine. Methods raise DockerError, DockerUnavailable or OSError."""

    def __init__(self, engine: DockerClient, directory: Path) -> None:
        self._engine = engine
        self._directory = directory
        self._pulls: list[Pull] = []

    async def ensure(self, plan: ContainerPlan, progress: Progress) -> str:
        """Return the ID of the image to run, since its name may refer to another one by then. Raises CannotRun.

        The image is pulled if the pull policy requires it, or to prove that the team has access.
        """
        image_id = await self._engine.image_id(plan.image)
        if image_id is not None:
            for pull in [pull for pull in self._pulls if image_id not in pull.before]:
                await self._record(pull)  # it may have brought this image a moment ago
        is_usable = image_id is not None and self._may_use(image_id, plan)
        if plan.pull == "never" and image_id is not None and not is_usable:
            # The engine accepts a prefix of an ID. Confirming it would reveal the ID digit by digit, and with the ID,
            # any registry can claim to serve the image.
            if not image_id.partition(":")[2].startswith(plan.image.rpartition("sha256:")[2]):
                raise CannotRun(
                    f"the image {plan.image} is private; set target.registry_auth, and target.pull to missing"
                )
            image_id = None
        elif plan.pull == "always" or (plan.pull == "missing" and not is_usable):
            progress.delay_hint = f"; pulling its image {plan.image} may be too slow"
            await (self._pull_private(plan) if plan.registry_auth else self._engine.pull(plan.image))
            if (image_id := await self._engine.image_id(plan.image)) and (self._directory / image_id).exists():
                self._proof(image_id, plan).touch()
        if image_id is None:
            raise CannotRun(f"No such image: {plan.image}")
        return image_id

    def _may_use(self, image_id: str, plan: ContainerPlan) -> bool:
        return not (self._directory / image_id).exists() or self._proof(image_id, plan).exists()

    async def _pull_private(self, plan: ContainerPlan) -> None:
        recorded = {path.name for path in self._directory.glob("*")}
        pull = Pull(plan.image, await self._engine.image_ids())
        for removed in recorded - pull.before:
            shutil.rmtree(self._directory / removed, ignore_errors=True)
        self._pulls.append(pull)
        try:
            await self._engine.pull(plan.image, plan.registry_auth)
        finally:
            try:
                await self._record(pull)  # also after a timeout, which may come just as the pull ends
            finally:
                self._pulls.remove(pull)

    async def _record(self, pull: Pull) -> None:
        """Mark the pulled image as private, unless the node had it before: a team must not lock others out of it."""
        if (image_id := await self._engine.image_id(pull.image)) is not None and image_id not in pull.before:
            (self._directory / image_id).mkdir(parents=True, exist_ok=True)

    def _proof(self, image_id: str, plan: ContainerPlan) -> Path:
        identity = f"{image_id} {CURRENT_TEAM.get()} {plan.registry_auth or ''}"
        return self._directory / image_id / hashlib.sha256(identity.encode()).hexdigest()
