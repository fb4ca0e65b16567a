"""A number in memory, as a plain WSGI application.

gunicorn -w 1 tally:app
"""

count = 0


def app(environ, start_response):
    global count
    if environ["REQUEST_METHOD"] == "POST":
        count += 1
    elif environ["REQUEST_METHOD"] == "PUT":
        count = int(environ["wsgi.input"].read())
    body = str(count).encode()
    start_response("200 OK", [("Content-Type", "text/plain"), ("Content-Length", str(len(body)))])
    return [body]
