"""The documentation site's search box."""

from pathlib import Path

from selenium.webdriver import Chrome
from selenium.webdriver.common.by import By

SCRIPT = Path(__file__).parents[2] / "docs" / "site.js"


def test_an_option_is_searched_for_without_its_leading_dashes(driver: Chrome) -> None:
    driver.get("data:text/html,<input class=md-search__input>")
    driver.execute_script(SCRIPT.read_text())
    box = driver.find_element(By.TAG_NAME, "input")
    box.send_keys("--max-retries --tz -dkron")
    assert box.get_attribute("value") == "max-retries tz -dkron"
