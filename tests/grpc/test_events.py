"""The service Events."""

from campanile.v1.events_pb2 import Event

from support.grpc_client import BIG_NUMBERS, SharedNodeCase, json_string


def event(id, **fields):
    return Event(**{"id": id, "source": "shop", "type": "order.paid", **fields})


class Events(SharedNodeCase):
    def send(self, *events):
        return self.call("Events.Send", events=events).results

    def ids(self, **fields):
        return [event.id for event in self.call("Events.List", **fields).events]

    def test_events_come_back_as_they_were_sent(self):
        sent = [
            event("json", data_json=BIG_NUMBERS, attributes={"subject": "größe", "region": "north"}),
            event("bytes", data_bytes=bytes(range(256)), attributes={"datacontenttype": "image/png"}),
            event("empty"),
        ]
        self.assertEqual([result.id for result in self.send(*sent)], ["json", "bytes", "empty"])
        listed = self.call("Events.List").events
        for one in listed:
            del one.attributes["campanilenumber"], one.attributes["campanileaccepted"]
        self.assertEqual(list(listed), sent)

    def test_an_event_fires_a_task_once(self):
        self.put(triggers=[{"event": {"type": "order.*"}}])
        paid = event("1", data_json='{"order": 7}', attributes={"subject": "ann"})
        [first] = self.send(paid)
        [second] = self.send(paid)
        self.assertEqual((first.duplicate, first.matched, second.duplicate), (False, 1, True))
        claimed = self.take()
        self.assertEqual(claimed.payload_json, '{"order":7}')
        self.assertEqual((claimed.event.id, claimed.event.attributes["subject"]), ("1", "ann"))
        self.assertEqual(self.get_run(claimed.run).event, claimed.event)

    def test_a_bad_event_is_refused_alone(self):
        bad = [
            (event(""), "invalid_field", "id"),
            (event("no-type", type=""), "invalid_field", "type"),
            (event("no-json", data_json="{"), "malformed_json", "data_json"),
            (event("time", attributes={"time": "noon"}), "invalid_field", "time"),
            (event("large", data_json=json_string((512 << 10) + 1)), "body_too_large", None),
        ]
        first, *results, last = self.send(event("first"), *(one for one, _, _ in bad), event("last"))
        for result, (one, code, field) in zip(results, bad, strict=True):
            with self.subTest(one.id):
                self.assertEqual((result.id, result.error.code), (one.id, code), result)
                self.assertEqual(result.error.field, field or result.error.field)
        self.assertFalse(first.HasField("error") or last.HasField("error"))
        self.assertEqual(self.ids(), ["first", "last"])

    def test_an_attribute_cannot_stand_for_a_field(self):
        results = self.send(*(event(name, attributes={name: "eA=="}) for name in ("data", "data_base64", "id")))
        self.assertEqual([result.error.code for result in results], ["invalid_field"] * 3)

    def test_a_request_has_at_most_1000_events(self):
        events = [event(str(n)) for n in range(1001)]
        self.refused("INVALID_ARGUMENT", "limit_exceeded", "Events.Send", field="events", events=events)
        self.assertEqual(self.ids(), [])
        self.assertEqual(len(self.send(*events[:1000])), 1000)

    def test_list_filters_and_continues(self):
        self.send(event("1"), event("2", type="user.left"), event("3", source="till"))
        self.assertEqual((self.ids(type="order.*"), self.ids(source="till")), (["1", "3"], ["3"]))
        page = self.call("Events.List", page_size=2)
        self.assertEqual(([one.id for one in page.events], self.ids(start=page.next)), (["1", "2"], ["3"]))
        self.refused("INVALID_ARGUMENT", "limit_exceeded", "Events.List", page_size=1001)
        self.refused("INVALID_ARGUMENT", "limit_exceeded", "Events.List", field="wait", wait={"seconds": 31})
        self.refused("OUT_OF_RANGE", "events_gone", "Events.List", start=2**64 - 1)

    def test_list_waits_for_an_event(self):
        waiting = self.client.start("Events.List", self.client.request("Events.List", wait={"seconds": 30}))
        self.assertEqual(self.ids(), [])
        self.send(event("late"))
        self.assertEqual([one.id for one in waiting.result().events], ["late"])
