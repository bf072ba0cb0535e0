# Contracts for @modelcontextprotocol/server-filesystem, tested with 2026.8.31.
#
# They cover every tool. A rollback does the following:
#
# - `write_file`, `edit_file`: The content is restored, unless someone has changed it since. A file that is not UTF-8
#   text could not be restored, so the call is rejected.
# - `write_file` of a new file: The server cannot delete, so the file is renamed to `NAME.undone-KEY`.
# - `move_file`: It is moved back with its present content, unless its old name is taken.
# - `create_directory`: The server cannot remove it, so an operator decides.
#
# While a later overwrite or deletion is not undone, the undos that remove content wait, because that content may be the
# last copy.
#
# A client's roots replace the filesystem server's directories, but the compensator has no roots. Give its command the
# same directories in the same order, because relative paths depend on them.

tools:
  write_file:
    effect: reversible
    resources: [input.path]
    destroys_data: "captured != `null` && captured != ''"
    capture:
      <<: &read
        mcp: {tool: read_text_file, arguments: {path: "{input.path}"}}
        # The server replaces bytes that are not UTF-8, so such a file could not be written back.
        present_when: "!contains(body.content, '\uFFFD')"
        output: body.content
        absent_when: {status: error, if: "starts_with(body, 'ENOENT')"}
      writes: input.content
    undo: &write_back
      mcp: {tool: write_file, arguments: {path: "{input.path}", content: "{captured}"}}
      deletes_data: true
    # The server cannot delete.
    undo_if_absent:
      mcp: {tool: move_file, arguments: {source: "{input.path}", destination: "{input.path}.undone-{key}"}}
    residue: a file that the call created is renamed to NAME.undone-KEY
  edit_file:
    effect: reversible
    resources: [input.path]
    destroys_data: true
    capture: *read
    undo: *write_back
  move_file:
    effect: reversible
    resources: [input.source, input.destination]
    refused_when: {status: error, if: body}  # the move is one rename
    destroys_data: false  # the server refuses to replace the destination
    undo:
      mcp: {tool: move_file, arguments: {source: "{input.destination}", destination: "{input.source}"}}
      refused_for_good_when:
        status: error
        if: "starts_with(body, 'Destination already exists') || starts_with(body, 'ENOENT')"
  create_directory:
    effect: irreversible  # the server cannot remove a directory
    pivot: false
    destroys_data: false
    refused_when: {status: error, if: "starts_with(body, 'Access denied')"}
  read_file: {effect: none}
  read_text_file: {effect: none}
  read_media_file: {effect: none}
  read_multiple_files: {effect: none}
  list_directory: {effect: none}
  list_directory_with_sizes: {effect: none}
  directory_tree: {effect: none}
  search_files: {effect: none}
  get_file_info: {effect: none}
  list_allowed_directories: {effect: none}
