"""Beat and workers that sweep or run tasks on RabbitMQ or Redis, and are killed meanwhile."""
