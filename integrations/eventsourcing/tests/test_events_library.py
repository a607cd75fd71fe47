"""The test cases that come with eventsourcing, on `leat_eventsourcing.events`."""

import os
from collections import Counter
from unittest import skipUnless

from eventsourcing.dcb import tests as dcb
from eventsourcing.popo import POPOTrackingRecorder
from eventsourcing.tests import application, persistence, projection
from eventsourcing.utils import Environment
from leat_eventsourcing.events import Factory
from leat_eventsourcing.events.aggregates import LeatAggregateRecorder
from leat_eventsourcing.events.notifications import LeatApplicationRecorder
from leat_eventsourcing.events.tracking import LeatProcessRecorder, LeatTrackingRecorder
from support import EVENTS, LeatCase

slow = skipUnless(os.environ.get("LEAT_TEST_SLOW"), "it is a load, or allows one second only: set LEAT_TEST_SLOW=1")


class EventsCase(LeatCase):
    module = EVENTS


class AggregateRecorder(EventsCase, persistence.AggregateRecorderTestCase):
    def create_recorder(self):
        return self.new_factory().aggregate_recorder()


class ApplicationRecorder(EventsCase, persistence.ApplicationRecorderTestCase):
    test_insert_subscribe = persistence.ApplicationRecorderTestCase.optional_test_insert_subscribe
    test_concurrent_no_conflicts = slow(persistence.ApplicationRecorderTestCase.test_concurrent_no_conflicts)

    def create_recorder(self):
        return self.new_factory().application_recorder()


class NonInterleaving(EventsCase, persistence.NonInterleavingNotificationIDsBaseCase):
    def create_recorder(self):
        return self.new_factory().application_recorder()


class TrackingRecorder(EventsCase, persistence.TrackingRecorderTestCase):
    def create_recorder(self):
        return self.new_factory().tracking_recorder()


class ProcessRecorder(EventsCase, persistence.ProcessRecorderTestCase):
    def create_recorder(self):
        return self.new_factory().process_recorder()


class DCBRecorder(EventsCase, dcb.DCBRecorderTestCase):
    def test_append_read(self):
        self._test_append_read(self.new_factory().dcb_recorder())

    @slow
    def test_append_subscribe(self):
        self._test_append_subscribe(self.new_factory().dcb_recorder())


class OwnTrackingRecorder(LeatTrackingRecorder):
    pass


class InfrastructureFactory(EventsCase, persistence.InfrastructureFactoryTestCase):
    def setUp(self):
        super().setUp()
        self.env = Environment("Test", os.environ)
        persistence.InfrastructureFactoryTestCase.setUp(self)

    def expected_factory_class(self):
        return Factory

    def expected_aggregate_recorder_class(self):
        return LeatAggregateRecorder

    def expected_application_recorder_class(self):
        return LeatApplicationRecorder

    def expected_tracking_recorder_class(self):
        return LeatTrackingRecorder

    def tracking_recorder_subclass(self):
        return OwnTrackingRecorder

    def expected_process_recorder_class(self):
        return LeatProcessRecorder


class ExampleApplication(EventsCase, application.ExampleApplicationTestCase):
    expected_factory_topic = "leat_eventsourcing.events.factory:Factory"


class Application(EventsCase, application.ApplicationTestCase):
    _check_aggregate_fastforwarding_during_contention = slow(
        application.ApplicationTestCase._check_aggregate_fastforwarding_during_contention
    )


class View(POPOTrackingRecorder, projection.EventCountersView):
    def __init__(self):
        super().__init__()
        self.counts = Counter()

    def count(self, kind, tracking):
        self.counts[kind] += 1
        self.insert_tracking(tracking)

    def get_created_event_counter(self):
        return self.counts["created"]

    def get_subsequent_event_counter(self):
        return self.counts["subsequent"]

    def incr_created_event_counter(self, tracking):
        self.count("created", tracking)

    def incr_subsequent_event_counter(self, tracking):
        self.count("subsequent", tracking)


VIEW_IN_MEMORY = {"EVENTCOUNTERS_PERSISTENCE_MODULE": "eventsourcing.popo"}


@slow
class AggregateProjection(EventsCase, projection.AggregateEventCountersProjectionTestCase):
    view_class, env = View, VIEW_IN_MEMORY


@slow
class DecisionProjection(EventsCase, projection.TaggedDecisionCountersProjectionTestCase):
    view_class, env = View, VIEW_IN_MEMORY | {"MAPPER_TOPIC": "eventsourcing.dcb.msgpack:MessagePackMapper"}


@slow
class EventSourcedProjection(EventsCase, projection.EventSourcedProjectionTestCase):
    pass
