"""Carries a workflow from one service to the next, for the ASGI, WSGI and Celery adapters and the HTTP interceptors.

The caller gives each request or task a stable id and sends it in a signed ticket (`sending`). The service verifies the
ticket, checks that the caller is not being rolled back, and runs the work as a child workflow (`receiving`).
"""
