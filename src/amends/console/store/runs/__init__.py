"""What the store keeps of each workflow run.

While a run is open, `tracker` keeps its rows current and the store has copies of its records. When the run closes, a
summary replaces the copies (`summaries`), and a later reader fetches the records from Kafka (`archive`).
"""
