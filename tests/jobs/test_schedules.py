"""The node's checks of a schedule that an SDK stores for a task."""

from support.jobs import JobCase


class Schedules(JobCase):
    def schedule(self, app, payload):
        body = {
            "target": {"workflow": {"steps": {"run": {"task": "mail"}}}},
            "schedules": [{"cron": "0 8 * * *"}],
            "labels": {"campanile/schedule-of": "mail", "campanile/schedule-app": app},
            "payload": payload,
        }
        return self.node.send("PUT", f"{self.path}/tasks/mail%2Fschedules%2Facme", body)[1]

    def test_a_schedule_is_refused_if_its_job_would_be(self):
        self.put("mail", labels={"campanile/app-name": "shop"}, concurrency={"key": "{{ payload.id }}", "limit": 1})
        self.assertIn('belongs to the app "shop"', self.schedule("blog", {"id": 1})["detail"])
        self.assertIn("payload.id", self.schedule("shop", {})["detail"])
        self.assertEqual(self.schedule("shop", {"id": 1})["change"], "created")
