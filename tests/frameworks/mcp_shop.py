"""An MCP server that keeps prices and orders in a directory: `python mcp_shop.py FOLDER [PORT]`."""

import json
import sys
from pathlib import Path

try:
    from mcp.server.mcpserver import Context, MCPServer
    from mcp.server.mcpserver.exceptions import ToolError
except ImportError:  # version 1
    from mcp.server.fastmcp import Context
    from mcp.server.fastmcp import FastMCP as MCPServer
    from mcp.server.fastmcp.exceptions import ToolError

FOLDER = Path(sys.argv[1])
server = MCPServer("shop", log_level="CRITICAL")


def note(tool: str, context: Context) -> None:
    meta = context.request_context.meta or {}
    with (FOLDER / "requests").open("a") as log:
        print(json.dumps([tool, dict(meta)], default=str), file=log)


@server.tool()
def get_price(item: str) -> dict[str, str]:
    """Read a price."""
    return {"price": (FOLDER / f"price-{item}").read_text()}


@server.tool()
def set_price(item: str, price: str, context: Context) -> str:
    """Change a price."""
    note("set_price", context)
    (FOLDER / f"price-{item}").write_text(price)
    return "changed"


@server.tool()
def order(item: str, context: Context) -> dict[str, str]:
    """Order an item."""
    note("order", context)
    if item == "unicorn":
        raise ToolError("sold out")
    if item == "lost":
        raise ToolError("the warehouse did not answer")
    id = f"order-{item}-20240117"
    (FOLDER / id).touch()
    return {"id": id}


@server.tool()
def cancel(order_id: str, context: Context) -> str:
    """Cancel an order."""
    note("cancel", context)
    (FOLDER / order_id).unlink()
    return "cancelled"


if __name__ == "__main__" and len(sys.argv) > 2:
    import uvicorn

    uvicorn.run(server.streamable_http_app(), host="127.0.0.1", port=int(sys.argv[2]), log_level="critical")
elif __name__ == "__main__":
    server.run()
