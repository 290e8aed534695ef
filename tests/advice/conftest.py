import pytest

pytest.register_assert_rewrite("hosts")


@pytest.fixture
def site(tmp_path, monkeypatch):
    from hosts import Site

    monkeypatch.chdir(tmp_path)
    site = Site(tmp_path)
    yield site
    for host in site.hosts:
        host.close()
