// Package console serves the page that shows a cluster, at the HTTP port of each node. It changes nothing.
//
// # Resources
//
//	GET /                         the page; its files are in web/ and belong to the binary
//	GET /console/FILE             what the page needs, such as /console/page.js
//	GET /console/live             the state of the cluster and its changes, as server-sent events
//	GET /console/why?shard=7      why something is as it is, as "flotilla explain -o json" prints it;
//	                              also ?group=3, ?node=2 and ?decision=12
//
// # Live
//
// While at least one page is open, a node asks the others once a second what has changed, and sends that to all its pages.
// Each event is a JSON object. The first one, named "state", is a whole State. The following ones, named "change", have
// the same form but only what is different, as a merge patch (RFC 7396): a value replaces the old one, objects are
// merged, and null deletes. A page that reads too slowly gets a new "state". If nothing changes, the time is sent every
// ten seconds, so that a page notices when its node is gone.
package console
