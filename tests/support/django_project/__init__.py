"""A Django project with two databases, whose tasks show what a worker does."""
