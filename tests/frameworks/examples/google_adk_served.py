from google.adk.agents import LlmAgent
from google.adk.apps import App
from travel_models import model
from travel_tools import book_flight, book_hotel

from amends.integrations.google_adk import protect

root_agent = LlmAgent(name="travel", model=model, tools=[book_flight, book_hotel])
app = protect(App(name="travel", root_agent=root_agent), contracts=["travel_tools"], chat="keep")
