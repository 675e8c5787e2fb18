from app import app, remind
from fastapi.testclient import TestClient


def test_reminder(horae, capsys):
    TestClient(app).put("/carts/7/reminder", params={"email": "ada@example.com"})
    assert [reminder.key for reminder in horae.scheduled(remind)] == ["7"]

    horae.run(remind, 7)
    assert "Reminding ada@example.com" in capsys.readouterr().out
