"""Login, roles, API tokens and the request guards of the console. `auth.install.protect` applies them to an app."""
