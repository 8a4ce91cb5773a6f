"""An imported line gets the process that cron gave it, and the cluster tells where an older program does not."""

import json
import os
import pwd
import shlex
import shutil
import signal
import subprocess
import unittest
from pathlib import Path

import pytest

from support import programs
from support.agents import AgentCase, is_alive
from support.case import ONCE
from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, HOST, environment, wait_for

RARELY = "0 8 29 2 *"
IMPORT = ["import", "crontab", "-", "--source", "s", "--tz", "UTC", "--queue", "q", "--programs"]
# The binary and its libraries may be in root's home directory, so the user may read anything.
AS_DAEMON = [
    *("setpriv", "--reuid=daemon", "--regid=daemon", "--init-groups"),
    *("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search", str(BINARY)),
]


class ImportedLines(AgentCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.file = self.directory / "programs.json"

    def load(self, **lines):
        crontab = "".join(f"# name: {name}\n{RARELY} {command}\n" for name, command in lines.items())
        return self.cli(
            *IMPORT, str(self.file), "--force", stdin=f"HOME={self.directory}\nAPP=/usr/lib/shop\n{crontab}"
        )

    def test_work_in_the_background_goes_on(self):
        os.mkfifo(self.directory / "go")
        self.assertNotIn("warning", self.load(job="(cat go > done) &> /dev/null"))
        self.agent("--programs", self.file.name)
        self.job()
        (self.directory / "go").write_text("finished")
        wait_for("the work", lambda: (self.directory / "done").read_text() == "finished")

    def test_an_older_program_fails_if_its_work_is_killed(self):
        self.load(job="true")
        self.file.write_text(json.dumps({"programs": {"job": {"argv": ["sleep 600 &> /dev/null"], "shell": True}}}))
        self.assertIn("&> is an & too", self.load(job="sleep 600 &> /dev/null"))
        self.agent("--programs", self.file.name)
        (attempt,) = self.job(state="failed")["attempts"]
        self.assertRegex(attempt["error"], "left processes.*sleep.*keep_processes")

    def test_only_the_agents_flag_lets_programs_gain_privileges(self):
        self.load(job="grep NoNewPrivs /proc/self/status; echo $APP/bin")
        for flags, is_set in [([], "1"), (["--allow-setuid"], "0")]:
            agent = self.agent("--programs", self.file.name, *flags)
            self.assertEqual(self.log_of(self.job()["id"]).split(), ["NoNewPrivs:", is_set, "/usr/lib/shop/bin"])
            agent.terminate()
            agent.wait(DEADLINE_SECONDS)

    @unittest.skipUnless(os.geteuid() == 0, "only root can set up two other users")
    @pytest.mark.requires("setpriv")
    def test_a_process_that_cannot_be_killed_leaves_its_work_in_doubt(self):
        # The agent is `daemon`, and its program becomes `nobody`.
        become = Path(shutil.copy(programs.require("setpriv"), self.directory / "become"))
        shutil.chown(become, "nobody")
        become.chmod(0o4755)
        self.put("job", retry=ONCE, delivery="at_most_once", timeout="2s")
        command = [*AS_DAEMON, "-e", f"{HOST}:{self.node.port}", "--token", self.token, "worker", "run", "--queue", "q"]
        command += ["--allow-setuid", "--grace", "1s", "--lease", "5s", "--", become, "--reuid=nobody"]
        agent = subprocess.Popen(
            [*command, "sh", "-c", "echo $$; exec sleep 600"], cwd=self.directory, env=environment()
        )
        self.addCleanup(agent.wait)
        self.addCleanup(agent.kill)
        run, pid = self.started()
        self.addCleanup(os.kill, pid, signal.SIGKILL)
        wait_for("the run's end", lambda: self.run_of(run).get("finished_at"))
        self.assertEqual((self.run_of(run).get("in_doubt"), is_alive(pid)), (1, True))

    def test_the_task_that_fills_an_agent_is_named(self):
        self.load(hangs="echo $$; exec sleep 600", other="true")
        self.agent("--programs", self.file.name, "--name", "web-1", "--concurrency", "2")
        self.cli("alert", "put", "doctor", "--when", "problems")
        self.started("hangs")
        self.started("hangs")
        waiting = self.node.trigger(DEFAULT, "other")
        cause = "the agent web-1 is full: task hangs has 2 of its 2 slots"
        wait_for("the alert", lambda: cause in str(self.node.get(f"{DEFAULT}/alerts/doctor")))
        self.assertIn(f"run {waiting} of another task waits, because {cause}", self.cli("doctor"))
        self.assertIn(cause, self.cli("task", "why", "other"))
        self.assertEqual(self.why(waiting), cause)

    @unittest.skipUnless(os.geteuid() == 0, "only root can give a file away")
    def test_an_agent_that_is_root_warns_of_a_users_programs(self):
        self.load(job="true")
        os.chown(self.file, 4321, -1)
        self.logged(
            self.agent("--programs", self.file.name), "belongs to the user with id 4321, but this agent is root"
        )

    def test_an_update_names_what_will_not_take_effect(self):
        self.load(job="true")
        self.assertIn("allows one attempt", self.cli("task", "update", "job", "--max-attempts", "3", status=2))
        self.assertRegex(self.cli("task", "get", "job"), r"\nattempts +1\n")
        self.assertIn("also with --outlast-outages", self.cli("task", "update", "job", "--overlap", "skip"))
        printed = self.cli("task", "update", "job", "--every", "7d")
        self.assertRegex(printed, r'(?s)cron: "0 8 29 2 \*" -> \(nothing\).*every: \(nothing\) -> "7d"')


# Each line writes one file, whose name replaces OUT.
AWKWARD_LINES = r"""
sh -c 'sleep 4; echo late > OUT' &> /dev/null
sh -c 'sleep 4; echo late > OUT' &>> log
(sleep 4; echo first > OUT) & true
nohup sh -c 'sleep 4; echo kept > OUT' > /dev/null 2>&1 &
setsid sh -c 'sleep 4; echo detached > OUT'
sh -c '(sleep 4; echo output; echo wrote > OUT) &'
./as-group -gn > OUT
grep NoNewPrivs /proc/self/status > OUT
id > OUT
umask > OUT
pwd > OUT
echo "$APP_ENV" > OUT
echo "$HOME $LOGNAME $SHELL" > OUT
echo "[$AGENT_SECRET] [$CAMPANILE_TOKEN]" > OUT
echo "[$QUOTED] [$SPACED] [$LITERAL]" > OUT
cat > OUT
cat > OUT%one%two
cat > OUT%100\% sure
echo 100\% > OUT
echo a#b > OUT # a comment
echo 'a  b' "c  d" > OUT
echo ~ > OUT
echo {a,b} > OUT
echo "$0 $#" > OUT
false; echo $? > OUT
false | true; echo $? > OUT
yes | head -n 2 > OUT
tty > OUT
echo to-stderr >&2; echo $? > OUT
trap 'echo trapped > OUT' HUP; kill -HUP $$
""".strip().splitlines()
# Debian's cron drops a blank before the closing quote, although crontab(5) keeps it.
VARIABLES = "MAILTO=''\nQUOTED=' a b'\nSPACED = c d\nLITERAL=$HOME/x\n"


@pytest.mark.long
@pytest.mark.requires("unshare", "setpriv")
class BesideCron(AgentCase):
    """Debian's cron and the agent each get their own mounts, which hide the machine's crontabs and variables."""

    maxDiff = None

    def isolated(self, script, **variables):
        mounts = "mount -t tmpfs none /run; mount --bind spool /var/spool; "
        mounts += "mount -t overlay none -o lowerdir=etc:/etc /etc; "
        command = ["unshare", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", mounts + script]
        process = subprocess.Popen(command, cwd=self.directory, env=environment() | variables, stdin=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def effects(self):
        """Waits until each line has written its file, and removes the files."""
        files = [self.home / f"out-{number}" for number in range(len(AWKWARD_LINES))]
        wait_for("all effects", lambda: all(file.exists() for file in files), seconds=DEADLINE_SECONDS + 60)
        filled = [file for file, line in zip(files, AWKWARD_LINES, strict=True) if line != "cat > OUT"]
        wait_for("their content", lambda: all(file.read_text() for file in filled))
        effects = {line: file.read_text() for line, file in zip(AWKWARD_LINES, files, strict=True)}
        for file in files:
            file.unlink()
        return effects

    def test_one_crontab_has_equal_effects(self):
        if os.geteuid() != 0:
            programs.missing("cron needs root")
        cron = programs.debian("cron")
        user = pwd.getpwnam("daemon")
        self.start()
        self.directory.chmod(0o755)
        self.home = self.directory / "home"
        self.home.mkdir()
        os.chown(self.home, user.pw_uid, user.pw_gid)
        shutil.chown(shutil.copy("/usr/bin/id", self.home / "as-group"), group="mail")
        (self.home / "as-group").chmod(0o2755)

        etc = self.directory / "etc"
        shutil.copytree(cron.parent / "etc/pam.d", etc / "pam.d")
        (etc / "environment").write_text('export APP_ENV="production"\n')
        # An empty file hides one of the machine's own crontabs.
        for own in [Path("/etc/crontab"), *Path("/etc/cron.d").glob("*")]:
            hidden = etc / own.relative_to("/etc")
            hidden.parent.mkdir(exist_ok=True)
            hidden.touch()
        passwd = Path("/etc/passwd").read_text().replace(f":daemon:{user.pw_dir}:", f":daemon:{self.home}:")
        (etc / "passwd").write_text(passwd)

        def crontab(schedule):
            lines = (line.replace("OUT", f"out-{number}") for number, line in enumerate(AWKWARD_LINES))
            return VARIABLES + "".join(f"{schedule} {line}\n" for line in lines)

        spool = self.directory / "spool/cron/crontabs/daemon"
        spool.parent.mkdir(parents=True)
        spool.write_text(crontab("@reboot"))
        spool.chmod(0o600)
        os.chown(spool, user.pw_uid, user.pw_gid)
        self.isolated(f"{cron}/sbin/cron -f")
        under_cron = self.effects()
        self.assertEqual(under_cron["./as-group -gn > OUT"], "mail\n")
        self.assertEqual(under_cron['echo "$APP_ENV" > OUT'], "production\n")

        (self.home / "jobs.cron").write_text(crontab(RARELY))
        campanile = shlex.join(AS_DAEMON)
        agent = "worker run --queue q --programs programs.yaml --concurrency 30 --allow-setuid --cron-environment"
        self.isolated(
            f"cd home; {campanile} {shlex.join(IMPORT)} programs.yaml < jobs.cron; umask 077; {campanile} {agent}",
            CAMPANILE_ENDPOINT=f"{HOST}:{self.node.port}",
            CAMPANILE_TOKEN=self.token,
            AGENT_SECRET="hunter2",
        )
        wait_for("the agent", lambda: self.node.items(f"{DEFAULT}/workers"))
        self.cli("task", "trigger", "--label", "crontab=s", "--yes")
        self.assertEqual(self.effects(), under_cron)
