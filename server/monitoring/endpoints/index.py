"""The HTML index at `/streaming`, which links to the endpoints and describes their parameters (O315). Pure."""

from typing import Final

ROOT_PAGE: Final = """<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<title>Streaming server</title>
</head>
<body>
<h1>Streaming server</h1>
<ul>
<li><a href="streaming/serverz">server</a></li>
<li><a href="streaming/storez">store</a></li>
<li><a href="streaming/clientsz">clients</a></li>
<li><a href="streaming/channelsz">channels</a></li>
<li><a href="#help">help</a></li>
</ul>
<h2 id="help">Help</h2>
<p>Each endpoint returns a JSON document. The clients and channels endpoints accept these parameters:</p>
<dl>
<dt>offset, limit</dt><dd>the number of entries to skip, and the maximum number to return (default 1024)</dd>
<dt>subs=1</dt><dd>include subscriptions</dd>
<dt>client, channel</dt><dd>return only the client with this ID, or the channel with this name</dd>
</dl>
<p>The <a href="streaming/console">console</a> shows this information live.</p>
<p>With callback=NAME, an endpoint returns JSONP: a script that calls the function NAME.</p>
</body>
</html>
"""
