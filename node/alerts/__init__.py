"""Alerts for people: e-mail, chat and paging services, sent through Apprise in a confined process."""
