"""The errors and types that the services share with each other, with the layers below them and with clients."""
