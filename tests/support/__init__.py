"""What tests in several folders share: pytest plugins, marks, builders and API servers. It holds no tests."""
