"""Load grpcio as a node does, before a test module imports it."""

from executor.grpc import library

library.load()
