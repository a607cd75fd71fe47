"""Tenants that share a stream, each with a token that is limited to its events."""

from uuid import uuid4

from support import ClientCase, call, on_both_clients, positions

from leat_events import Event, Model, capacity


@on_both_clients
class Tenants(ClientCase):
    def with_scope(self, name="shop", **rights):
        scope = {"basins": {"exact": self.basin}, "streams": {"exact": name}, **rights}
        issued = call("POST", "access-tokens", {"id": uuid4().hex, "scope": scope})
        return self.new_stream(name=name, token=issued["access_token"])

    def tenant(self, tag, name="shop"):
        return self.with_scope(name, ops=["read", "append"], erase=True, only_events=[{"tags": [tag]}])

    def test_set_up_needs_only_the_rights_for_what_is_missing(self):
        self.tenant("tenant:ann").set_up()
        refusal = self.assert_fails("permission_denied", self.tenant("tenant:ann", "new").set_up)
        self.assertIn("create-stream", str(refusal))
        self.with_scope("new", ops=["create-stream"]).set_up()
        self.tenant("tenant:ann", "new").set_up()

    def test_each_tenant_has_its_own_ids_and_capacity(self):
        for tag in ["tenant:ann", "tenant:bob"]:
            tenant = self.tenant(tag)
            seats = capacity(3, {"types": ["sold"], "tags": [tag]})

            def sell(event_id=None, command_id=None, tenant=tenant, seats=seats, tag=tag):
                sale = [Event("sold", [tag], 1, id=event_id)]
                return tenant.decide(seats, lambda free: sale if free else [], command_id=command_id)

            sales = [sell("a"), sell(None, "c"), sell("a"), sell(None, "c"), sell("b")]
            self.assertEqual([sale.is_repeat for sale in sales], [False, False, True, True, False])
            self.assertIsNone(sell())
        self.assertEqual(positions(tenant.read()), [3, 4, 5])
        self.assertIn("link=", tenant.link([{"tags": [tag]}]).events_url)
        self.assertEqual(tenant.erase([{"tags": [tag]}]).events, 3)

    def test_a_tenant_cannot_make_other_clients_leave_out_a_tag(self):
        self.tenant("tenant:ann").append([Event("added", ["tenant:ann"], 1, metadata={"client-tag": "tenant:ann"})])
        self.stream.append([Event("added", ["tenant:bob", "order:1"], 2)])
        self.stream.read()
        self.stream.append([Event("added", ["tenant:ann", "order:1"], 3)])
        total = Model(
            "sum", [{"tags": ["tenant:ann", "order:1"]}], 0, lambda state, event: state + event.data, version=1
        )
        self.assertEqual(self.stream.state(total), 3)
