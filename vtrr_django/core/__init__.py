"""What every feature builds on: a queue's engine, and the way in and out of it for a job."""
