"""Somebody who reads the tables of views in PostgreSQL without Leat."""

import logging
from logging.handlers import BufferingHandler
from uuid import uuid4

import psycopg
from places import ViewCase, joined

ANN = [{"tags": ["name:0"]}]


class AnalystCase(ViewCase):
    """It has a stream with two people, the analyst's empty schema, and a role with the same name."""

    place = "postgres"

    def setUp(self):
        super().setUp()
        self.stream.append(joined("ann", "bob"))
        self.analyst = f"analyst_{uuid4().hex[:8]}"
        self.admin = self.enterContext(psycopg.connect(autocommit=True))
        self.ask(f"CREATE SCHEMA {self.analyst}; CREATE ROLE {self.analyst}")
        self.log = BufferingHandler(1_000)
        logging.getLogger("leat_events").addHandler(self.log)
        self.addCleanup(logging.getLogger("leat_events").removeHandler, self.log)

    def ask(self, statement, connection=None):
        """Returns the first column."""
        cursor = (connection or self.admin).execute(statement)
        return [row[0] for row in cursor] if cursor.description else []

    def warnings(self):
        return "\n".join(record.getMessage() for record in self.log.buffer)

    def schema_of(self, view):
        self.names(view)
        return self.stream.view_status(view).place["schema"]
