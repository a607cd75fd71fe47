"""Comparisons with other products: s2-lite, Electric's server, UmaDB and PostgreSQL."""
