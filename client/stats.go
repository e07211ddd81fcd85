package client

// Stats has the counters of a client since New. The clients that Database returns share them.
type Stats struct {
	// Requests counts the requests that were sent to nodes, including retries. Small calls may share a request, and a
	// transaction or a scan may need several. Watches and subscriptions are not counted.
	Requests uint64
	// Retries counts the requests that followed a failed attempt, including a redirect, and the transactions that the
	// client has started again. It does not count the runs of the function of Update.
	Retries uint64
	// Redirects counts the responses that said to ask another node or group. A new client gets a few, until it knows the
	// leaders.
	Redirects uint64
	// Refreshes counts how often a response has shown that the shard map was out of date, so that the client wanted a
	// newer one.
	Refreshes uint64
	// Nodes has the nodes that the client has tried, sorted by ID. It leaves out those that have left the cluster.
	Nodes []NodeStats
}

// NodeStats has a client's counters for one node.
type NodeStats struct {
	Node Node
	// Requests is the node's part of Stats.Requests.
	Requests uint64
	// Failures counts the attempts that got no connection to the node, lost it, or got no response in time.
	Failures uint64
}

// Stats returns the client's counters. It sends no request, and also works after Close.
func (c *Client) Stats() Stats {
	c.mu.Lock()
	counters, links := c.router.Stats()
	m := c.router.Map()
	c.mu.Unlock()
	stats := Stats{Requests: counters.Requests, Retries: counters.Retries, Redirects: counters.Redirects, Refreshes: counters.Refreshes}
	for _, l := range links {
		stats.Nodes = append(stats.Nodes, NodeStats{Node: nodeOf(m, l.Target), Requests: l.Requests, Failures: l.Failures})
	}
	return stats
}
