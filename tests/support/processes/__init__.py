"""What runs beside a test, or runs code for it: servers, workers, brokers, a browser, forks and interpreters."""
