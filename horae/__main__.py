"""Entry point for `python -m horae`."""

from horae.cli.main import main

main(prog_name="horae")
