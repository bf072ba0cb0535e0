"""Logs, traces, health endpoints and garbage collector settings."""
