// Package console serves the read-only web page on the HTTP port of each node.
//
// An open page is a browser tab that shows the web page.
//
// # Resources
//
//	GET /                         the page; its files are embedded from web/
//	GET /console/FILE             a script or style sheet, such as /console/page.js
//	GET /console/live             the state of the cluster and its changes, as server-sent events
//	GET /console/why?shard=7      the output of "flotilla explain -o json";
//	                              also ?group=3, ?node=2 and ?decision=12
//	POST /console/locate          the shard of the key in the body, for each database; it reads no data
//	GET /console/usage            the output of "flotilla usage -o json", with printable names and the size of each
//	                              shard. Each request takes a new sample, so the page asks only after a click
//
// # Live updates
//
// While at least one page is open, the node polls the cluster once a second, and sends the changes to all its pages.
// Each event is a JSON object. The first event is named "state" and holds a complete [State]. Later events are named
// "change" and hold a JSON merge patch (RFC 7396). A page that reads too slowly gets a new "state". If nothing changes,
// the node sends the time every two seconds, so that a page can detect a dead connection.
package console
