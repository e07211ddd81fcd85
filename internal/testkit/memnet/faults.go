package memnet

import "net/netip"

// ResetBusiest closes both ends of the connection that has carried the most bytes from one host to another, as a proxy
// does when it restarts. The data on the way is lost. It reports whether there was a connection.
func (n *Network) ResetBusiest(from, to string) bool {
	return n.changeBusiest(from, to, func(c *conn) {
		for _, end := range []*conn{c, c.other} {
			end.close()
		}
	})
}

// SilenceBusiest makes the connection that has carried the most bytes from one host to another deliver nothing more, as a
// firewall does that has forgotten it. Other connections work. It reports whether there was a connection.
func (n *Network) SilenceBusiest(from, to string) bool {
	return n.changeBusiest(from, to, func(c *conn) { c.in.isSilenced, c.out.isSilenced = true, true })
}

func (n *Network) changeBusiest(from, to string, change func(*conn)) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	var busiest *conn
	for c := range n.link(netip.MustParseAddr(from), netip.MustParseAddr(to)).writers {
		if busiest == nil || c.out.writtenBytes > busiest.out.writtenBytes {
			busiest = c
		}
	}
	if busiest != nil {
		change(busiest)
	}
	return busiest != nil
}
