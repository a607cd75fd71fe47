"""Views: SQL tables that follow a stream. `leat_events.sqlite` and `leat_events.postgres` define them."""
