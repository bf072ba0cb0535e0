from langchain.agents import create_agent
from travel_models import model
from travel_tools import book_flight, book_hotel

from amends.integrations.langchain import protect

graph = create_agent(model, [book_flight, book_hotel])
graph = protect(graph, contracts=["travel_tools"], chat=True)
