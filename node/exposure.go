package node

import (
	"context"
	"fmt"
)

// CheckExposure returns the error with which Start refuses to open an unprotected port beyond loopback. With Insecure,
// it logs a warning instead. A key protects gossip, and TLS the other ports. It checks the resolved address, because a
// host name can resolve to anything.
func (o *Options) CheckExposure(ctx context.Context) error {
	if o.isSimulated() {
		return nil
	}
	ports, err := o.Ports(ctx)
	if err != nil {
		return err
	}
	for _, port := range ports {
		protected, protection, remedy := o.TLS.Given(), "TLS", "use --tls-ca, --tls-cert and --tls-key"
		if port.Name == "gossip" {
			protected, protection, remedy = o.GossipKey != nil, "gossip key", "use --gossip-key-file"
		}
		if protected || port.Opens.Addr().IsLoopback() {
			continue
		}
		addr := port.Listen
		if resolved := port.Opens.String(); resolved != addr {
			addr += " (" + resolved + ")"
		}
		if !o.Insecure {
			return fmt.Errorf("%s is beyond loopback and has no %s: %s, listen on 127.0.0.1, or allow it with --insecure", addr, protection, remedy)
		}
		if o.Logger != nil {
			o.Logger.Warn("listening beyond loopback without "+protection, "listen", addr)
		}
	}
	return nil
}
