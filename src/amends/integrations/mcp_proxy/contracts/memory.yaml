# Contracts for @modelcontextprotocol/server-memory, tested with 2026.8.31.
#
# They cover every tool. A rollback does the following:
#
# - `create_entities`: The new entities are deleted, unless someone has changed them or their relations since.
# - `create_relations`, `add_observations`: What was new is deleted. If that is over 4 KiB, an operator decides.
# - `delete_entities`, `delete_observations`: They are added again, possibly in another order, unless someone has
#   changed those entities since.
# - `delete_relations`: They are added again, unless someone has changed any relation since.
#
# While a later overwrite or deletion is not undone, the undos that remove content wait, because that content may be the
# last copy. The memory server deletes an entity with all its relations, including one that named it before it existed.
#
# Give the client's and the compensator's server the same absolute `MEMORY_FILE_PATH`. The server does not lock its
# file, so two processes that write at once can lose a change.

# The server appends what is restored, so the captures sort what they read.
# All relations are one resource, because the capture of delete_relations reads them all.
tools:
  create_entities:
    effect: reversible
    destroys_data: false
    existed_when: "length(output.entities) == `0`"
    capture:
      mcp: {tool: open_nodes, arguments: {names: "{input.entities[].name}"}}
      output: >-
        {entities: sort_by(body.entities, &name)[].[name, entityType, sort(observations)],
         relations: sort(body.relations[].to_string([from, to, relationType]))}
    undo:  # the result lists only the entities that were new
      mcp: {tool: delete_entities, arguments: {entityNames: "{output.entities[].name}"}}
      deletes_data: true
  create_relations:
    effect: reversible
    resources: ["input.relations && 'relations'"]
    destroys_data: false
    existed_when: "length(output.relations) == `0`"
    undo:
      mcp: {tool: delete_relations, arguments: {relations: "{output.relations}"}}
      deletes_data: true
  add_observations:
    effect: reversible
    resources: ["input.observations[].entityName"]
    destroys_data: false
    existed_when: "length(output.added[].observations[]) == `0`"
    output: "{added: body.results[].{entityName: entityName, observations: addedObservations}}"
    refused_when: {status: error, if: "starts_with(body, 'Entity with name')"}
    undo:
      mcp: {tool: delete_observations, arguments: {deletions: "{output.added}"}}
      deletes_data: true
  delete_entities:
    effect: reversible
    destroys_data: true
    capture:
      mcp: {tool: open_nodes, arguments: {names: "{input.entityNames}"}}
      output: >-
        {entities: sort_by(body.entities, &name),
         relations: sort_by(body.relations, &to_string([from, to, relationType]))}
    undo:
      mcp: {tool: create_entities, arguments: {entities: "{captured.entities}"}}
    undo_then:
      mcp: {tool: create_relations, arguments: {relations: "{captured.relations}"}}
  delete_observations:
    effect: reversible
    resources: ["input.deletions[].entityName"]
    destroys_data: true
    capture:
      mcp: {tool: open_nodes, arguments: {names: "{input.deletions[].entityName}"}}
      output: "sort_by(body.entities, &name)[].{entityName: name, contents: sort(observations)}"
    undo:
      mcp: {tool: add_observations, arguments: {observations: "{captured}"}}
  delete_relations:
    effect: reversible
    resources: ["input.relations && 'relations'"]
    destroys_data: true
    capture:  # open_nodes would miss a relation between entities that do not exist
      mcp: {tool: read_graph}
      output: "sort_by(body.relations, &to_string([from, to, relationType]))"
    undo:
      mcp: {tool: create_relations, arguments: {relations: "{captured}"}}
  read_graph: {effect: none}
  search_nodes: {effect: none}
  open_nodes: {effect: none}
