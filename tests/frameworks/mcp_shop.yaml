tools:
  get_price: {effect: none}
  set_price:
    effect: reversible
    settles_in: 1ms
    capture:
      mcp: {tool: get_price, arguments: {item: "{input.item}"}}
      output: body.price
    undo: {mcp: {tool: set_price, arguments: {item: "{input.item}", price: "{captured}"}}}
  order:
    effect: compensable
    refused_when: {status: error, if: "contains(body, 'sold out')"}
    undo:
      mcp: {tool: cancel, arguments: {order_id: "{output.id}"}}
      agent_tool: shop.cancel
  cancel: {effect: irreversible, pivot: false}
