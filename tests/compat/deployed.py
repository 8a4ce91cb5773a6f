"""Tasks that a release's imports and `App.sync` wrote. A later build must take them as its own, and add no copies."""

import shlex
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from clients import COMPAT, agent, execute, install_npm_package, variables_for
from support.harness import Json
from unfinished import Namespace, expect_equal

IMPORTS = (
    "import crontab nodes.cron --exec",
    "import crontab system.cron --exec --system --source system --tz UTC",
    "import crontab agents.cron --tz UTC --queue web-1 --programs programs.yaml --force",
    "import crontab files.cron --tz UTC --output tasks --force",
    "import cronjob cronjobs.yaml --output tasks --force",
    "apply -f tasks",
)


class Deployed(Namespace):
    def tasks(self) -> dict[str, Json]:
        """What a second deploy must not change. It may add labels, and so versions."""
        fields = ("id", "state", "schedules", "target", "priority")
        return {task["name"]: [task.get(field) for field in fields] for task in self.node.items(f"{self.path}/tasks")}


class Imported(Deployed):
    """The files are in `imports/` of the node's directory, so an archive also has those that the release wrote."""

    @property
    def directory(self) -> Path:
        return self.node.directory / "imports"

    def cli(self, binary: Path, *lines: str) -> None:
        for line in lines:
            execute(binary, *shlex.split(line), cwd=self.directory, **variables_for(self.node, self.name))

    def start(self, binary: Path) -> None:
        self.node.call("PUT", self.path)
        shutil.copytree(COMPAT / "2f2ea2f/imports", self.directory)
        self.cli(binary, *IMPORTS, "task update report --priority 7")
        # A crontab cannot name a year, so these would come due.
        for task in self.node.items(f"{self.path}/tasks"):
            self.call("POST", f"tasks/{task['id']}/pause")
            if task.get("labels", {}).get("crontab") == "agents.cron":
                self.submit(task["name"], None)

    def finish(self, binary: Path) -> None:
        [job] = self.get("runs?state=pending")["items"]
        programs = self.directory / "programs.yaml"
        with agent(binary, "--queue", "web-1", "--programs", programs, **variables_for(self.node, self.name)):
            self.expect_end(job["id"], None)

        tasks = self.tasks()
        self.cli(binary, *IMPORTS)
        expect_equal(self.tasks(), tasks, "the tasks after a second import")

        crontab = self.directory / "nodes.cron"
        crontab.write_text(crontab.read_text().partition("# name: report")[0])
        self.cli(binary, f"{IMPORTS[0]} --prune")
        del tasks["report"]
        expect_equal(self.tasks(), tasks, "the tasks after a line was removed")
        self.expect_idle()

    def edit_variables(self, binary: Path) -> None:
        tasks = self.tasks()
        for name, line in (("nodes.cron", IMPORTS[0]), ("agents.cron", IMPORTS[2])):
            crontab = self.directory / name
            text = crontab.read_text()
            for variables in ("PATH=/bin\n", ""):
                crontab.write_text(variables + text)
                self.cli(binary, f"{line} --prune")
        expect_equal(self.tasks(), tasks, "the tasks after a variable was added and removed")


class ImportedMachines(Deployed):
    """The same crontab on three machines, whose tasks are named by the rules of e1d1429."""

    def run_imports(self, binary: Path) -> None:
        with tempfile.TemporaryDirectory() as directory:
            shutil.copy(COMPAT / "e1d1429/imports/web.cron", directory)
            for machine, option in (("web-1", ""), ("web-2", ""), ("web-3", "--describe")):
                line = f"import crontab web.cron --tz UTC --queue {machine} --programs {machine}.yaml {option}"
                options = ["--start-at", "2100-01-01T00:00:00Z", "--prune"]
                execute(binary, *line.split(), *options, cwd=Path(directory), **variables_for(self.node, self.name))

    def start(self, binary: Path) -> None:
        self.node.call("PUT", self.path)
        self.run_imports(binary)

    def finish(self, binary: Path) -> None:
        tasks = self.tasks()
        self.run_imports(binary)
        expect_equal(self.tasks(), tasks, "the tasks after a second import")
        fresh = ImportedMachines(self.node, f"{self.name}-fresh")
        fresh.start(binary)
        expect_equal(sorted(fresh.tasks()), sorted(tasks), "the names of a first import")


class DjangoProject(Deployed):
    """The tasks of e1d1429's Django project, and a job of each kind."""

    def manage(self, package: Path, command: str) -> None:
        program = COMPAT / "e1d1429/python/django/program.py"
        execute(sys.executable, program, command, PYTHONPATH=str(package), **variables_for(self.node, self.name))

    def start(self, package: Path) -> None:
        self.node.call("PUT", self.path)
        self.manage(package, "deploy")

    def finish(self, package: Path) -> None:
        tasks = self.tasks()
        self.manage(package, "redeploy")
        expect_equal(self.tasks(), tasks, "the tasks after a second sync")
        self.expect_idle()


def python_shop(package: Path, command: str, **variables: str) -> str:
    return execute(sys.executable, COMPAT / "2f2ea2f/python/shop.py", command, PYTHONPATH=str(package), **variables)


def typescript_shop(package: Path, command: str, **variables: str) -> str:
    with tempfile.TemporaryDirectory() as project:
        install_npm_package(package, Path(project))
        return execute("node", shutil.copy(COMPAT / "2f2ea2f/typescript/shop.mjs", project), command, **variables)


class Synced(Deployed):
    """The tasks of two apps, and jobs of one. `shop` is `python_shop` or `typescript_shop`."""

    def start(self, shop: Callable[..., str], package: Path) -> None:
        self.node.call("PUT", self.path)
        shop(package, "deploy", **variables_for(self.node, self.name))
        self.call("POST", "tasks/cleanup/pause")

    def finish(self, shop: Callable[..., str], package: Path) -> None:
        tasks = self.tasks()
        shop(package, "redeploy", **variables_for(self.node, self.name))
        expect_equal(self.tasks(), tasks, "the tasks after a second sync")
        expect_equal(self.get("tasks/mail")["retry"]["max_attempts"], 5, "the setting that the new code changed")
        self.expect_idle()
