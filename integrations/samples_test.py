"""Checks that `samples.py` notices each kind of wrong sample. It needs the same surroundings."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path


def block(language: str, code: str) -> str:
    return f"```{language}\n{code}\n```\n"


class WrongSamples(unittest.TestCase):
    def failure_of(self, text: str) -> str:
        with tempfile.TemporaryDirectory() as folder:
            page = Path(folder, "page.md")
            page.write_text(text)
            runner = Path(__file__).with_name("samples.py")
            result = subprocess.run([sys.executable, runner, page], capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, 1)
        return result.stdout + result.stderr

    def test_a_wrong_type_is_reported_with_its_line_in_the_page(self) -> None:
        output = self.failure_of(block("ts", 'const seats: number = "2";') + block("python", 'seats: int = "2"'))
        self.assertIn("page_ts.mts(2,7): error", output)
        self.assertIn("page_python.py:5: error", output)

    def test_other_output_fails_also_in_a_list(self) -> None:
        self.assertIn("-1\n+2", self.failure_of("- Print:\n  ```js\n  console.log(2); // prints: 1\n  ```\n"))

    def test_an_excuse_covers_only_the_next_block(self) -> None:
        text = "<!-- not run: a reason -->\n" + block("js", "process.exit(3);") + block("js", "process.exit(4);")
        self.assertIn("exit status 4", self.failure_of(text))

    def test_a_command_needs_a_test_on_a_bad_day(self) -> None:
        self.assertIn("Test it on a bad day", self.failure_of(block("js", "await shop.decide([], () => []);")))

    def test_another_name_of_a_language_is_refused(self) -> None:
        self.assertIn("`py` is not run", self.failure_of(block("py", "print(1)")))


if __name__ == "__main__":
    unittest.main()
