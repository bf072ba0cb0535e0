from crewai import Agent, Crew, Task
from crewai.tools import tool
from travel_tools import book_car, book_flight

from amends.integrations.crewai import protect


async def book_trip(llm):
    agent = Agent(role="travel", goal="Book trips.", backstory="", llm=llm, tools=[tool(book_flight), tool(book_car)])
    task = Task(description="Book a flight to Rome and a car.", expected_output="A trip.", agent=agent)
    crew = protect(Crew(agents=[agent], tasks=[task]), contracts=["travel_tools"])
    return str(await crew.akickoff())
