"""The numbers in users' JSON keep their spelling."""

import msgspec

from node.base.exact_json import decode_with_exact_args


def test_only_the_values_that_are_stored_as_text_keep_their_spelling() -> None:
    text = b'{"args":[1.10],"results":[{"result":1.10}],"timeout_s":1.50,"target":{"job_template":{"args":[1.10]}}}'
    expected = b'{"args":[1.10],"results":[{"result":1.10}],"timeout_s":1.5,"target":{"job_template":{"args":[1.1]}}}'
    assert msgspec.json.encode(decode_with_exact_args(text)) == expected
