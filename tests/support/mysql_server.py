"""Runs a MySQL server from conda-forge, which is downloaded once into the user's cache."""

import getpass
import subprocess
from contextlib import closing, contextmanager, suppress

import pymysql
from tests.support.kafka_helpers import eventually

from amends.local.servers.downloads import Download, download_program
from amends.local.supervision.child_process import Child, free_port, make_folder, remove_folder

MYSQL = Download("MySQL", ("mysql-server==9.6.0",), "leave out the tests of MySQL")


@contextmanager
def running_mysql():
    """Yield the arguments with which any of MySQL's drivers connects to an empty database."""
    program, folder = download_program(MYSQL, "bin/mysqld"), make_folder("mysql")
    server = [program, "--no-defaults", f"--user={getpass.getuser()}", f"--datadir={folder}/data"]
    server += [f"--basedir={program.parents[1]}", "--performance-schema=OFF", "--skip-log-bin"]
    subprocess.run([*server, "--initialize-insecure"], check=True, capture_output=True)
    address = {"host": "127.0.0.1", "port": free_port(), "user": "root"}
    listening = ["--bind-address=127.0.0.1", f"--port={address['port']}", f"--socket={folder}/socket", "--mysqlx=OFF"]
    child = Child([*server, *listening])

    def connect():
        with suppress(pymysql.OperationalError):
            return pymysql.connect(**address)

    try:
        with closing(eventually(connect, interval_s=0.2)) as connection:
            connection.query("create database shop")
        yield {**address, "database": "shop"}
    finally:
        child.kill()
        remove_folder(folder)
