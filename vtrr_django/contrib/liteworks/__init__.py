"""Import jobs from liteworks 0.1.0, which stores each queue in a SQLite file.

liteworks documents its column names, but not their types or the payload format. The importer
therefore detects common formats and rejects rows that it doesn't recognize.
"""
