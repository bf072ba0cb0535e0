# Contracts for postgres-mcp, tested with 0.3.0. It must connect as a guarded role: see `amends docs guide/postgres`.
tools:
  execute_sql: {postgres_sql: sql}
  explain_query: {effect: none}  # with `analyze` it runs the statement without a tag, so the guard refuses a write
  list_schemas: {effect: none}
  list_objects: {effect: none}
  get_object_details: {effect: none}
  get_top_queries: {effect: none}
  analyze_workload_indexes: {effect: none}
  analyze_query_indexes: {effect: none}
  analyze_db_health: {effect: none}
