"""The version that every program reports. A test keeps it equal to the one in pyproject.toml."""

VERSION = "0.15.0"

if __name__ == "__main__":
    print(f"metallb-py {VERSION}")  # noqa: T201
