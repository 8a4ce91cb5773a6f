"""`apply --watch` follows changes of the files, and keeps the last good state while they are unusable."""

import shutil
import subprocess

from support.definitions import FilesCase, calendar, task
from support.harness import BINARY, DEFAULT, HOST, environment, wait_for


class Watch(FilesCase):
    def watch(self):
        self.start()
        self.log = self.directory / "watch.log"
        command = [BINARY, "-e", f"{HOST}:{self.node.port}", "apply", "-f", self.files, "--watch"]
        self.process = self.enterContext(
            subprocess.Popen(
                [*command, "--set", "s", "--prune", "--force"],
                env={**environment(), "CAMPANILE_TOKEN": self.token},
                stdout=subprocess.DEVNULL,
                stderr=self.enterContext(self.log.open("w")),
            )
        )
        self.addCleanup(self.process.kill)

    def wait_for_priorities(self, **expected):
        wait_for(str(expected), lambda: {name: item["priority"] for name, item in self.tasks().items()} == expected)

    def wait_for_error(self, text):
        wait_for(text, lambda: text in self.log.read_text())

    def test_unusable_files_change_nothing(self):
        self.write("a.json", task("a"))
        self.write("b.json", task("b"))
        self.watch()
        self.wait_for_priorities(a=0, b=0)
        self.write(".a.json.tmp", task("a", priority=1))
        (self.files / ".a.json.tmp").rename(self.files / "a.json")
        self.wait_for_priorities(a=1, b=0)
        for content, error in [("{", "invalid JSON"), ("", "the file is empty")]:
            self.write("a.json", content)
            self.wait_for_error(error)
        shutil.rmtree(self.files)
        self.wait_for_error("No such file")
        self.files.mkdir()
        self.wait_for_error("no definitions")
        self.assertEqual([item["version"] for item in self.tasks().values()], [2, 1])
        self.write("a.json", task("a", priority=2))
        self.wait_for_priorities(a=2)
        self.process.terminate()
        self.assertEqual(self.process.wait(), 0)

    def test_a_kubernetes_volume_is_swapped(self):
        (self.files / "a.json").symlink_to("..data/a.json")
        self.watch()
        for priority in [1, 2]:
            self.write(f"..{priority}/a.json", task("a", priority=priority))
            (self.files / "..data_tmp").symlink_to(f"..{priority}")
            (self.files / "..data_tmp").rename(self.files / "..data")
            self.wait_for_priorities(a=priority)

    def test_an_icalendar_file_is_watched(self):
        self.write("a.json", calendar("closed", ical="closed.ics"))
        self.watch()
        for day in ["2040-01-01", "2040-02-02"]:
            event = f"BEGIN:VEVENT\nUID:1\nDTSTART;VALUE=DATE:{day.replace('-', '')}\nEND:VEVENT\n"
            self.write("closed.ics", f"BEGIN:VCALENDAR\nVERSION:2.0\n{event}END:VCALENDAR\n")
            wait_for(day, lambda day=day: day in str(self.node.items(f"{DEFAULT}/calendars")))

    def test_a_change_waits_for_the_cluster(self):
        self.write("a.json", task("a"))
        self.watch()
        self.wait_for_priorities(a=0)
        self.node.stop()
        self.write("a.json", task("a", priority=1))
        self.wait_for_error("unreachable")
        self.node.start(BINARY)
        self.node.wait_until_ready()
        self.wait_for_priorities(a=1)
