"""A code block that follows `<!-- from PATH -->` is a copy, so that its page is complete as plain Markdown."""

import re

from tests.architecture.checkout import ROOT, documents, relative

EXCERPT = re.compile(r"<!-- from (\S+) -->\s+```\w*(\n.*?\n)```", re.DOTALL)


def test_code_excerpts_in_documents_equal_their_source() -> None:
    excerpts = [(page, *found) for page in documents() for found in EXCERPT.findall(page.read_text(encoding="utf-8"))]
    assert excerpts
    for page, name, code in excerpts:
        source = (ROOT / name).read_text(encoding="utf-8")
        # An excerpt lies between line boundaries and ends at a blank line, so that an appended line is noticed too.
        assert f"{code}\n" in f"\n{source}\n", f"{relative(page)} is out of date: copy its excerpt from {name} again"
