package main

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/base/tlsfiles"
	"github.com/flotilla-kv/flotilla/node"
)

// tlsFlags lists the TLS flags of every command, with the environment variables that supply their defaults.
var tlsFlags = [3]struct{ name, env, usage string }{
	{"tls-ca", "FLOTILLA_TLS_CA", "PEM `FILE` with the trusted CAs and their revocation lists; needs --tls-cert and --tls-key too (env FLOTILLA_TLS_CA)"},
	{"tls-cert", "FLOTILLA_TLS_CERT", "PEM `FILE` with our certificate, signed by a trusted CA (env FLOTILLA_TLS_CERT)"},
	{"tls-key", "FLOTILLA_TLS_KEY", "PEM `FILE` with the private key of the certificate (env FLOTILLA_TLS_KEY)"},
}

func addTLSFlags(flags *pflag.FlagSet, paths *tlsfiles.Paths) {
	for i, path := range []*string{&paths.CA, &paths.Cert, &paths.Key} {
		flags.StringVar(path, tlsFlags[i].name, os.Getenv(tlsFlags[i].env), tlsFlags[i].usage)
	}
}

// refuseTLSFlags refuses TLS flags for flotilla dev, which would ignore them.
func refuseTLSFlags(flags *pflag.FlagSet) error {
	for _, f := range tlsFlags {
		if flags.Changed(f.name) {
			return usagef("--%s: flotilla dev does not support TLS; use flotilla start", f.name)
		}
	}
	return nil
}

// checkExposure refuses to open an unprotected port beyond loopback, unless insecure is set. TLS protects gRPC, RESP
// and HTTP, and a key protects gossip. It checks the resolved address, because a host name can resolve to anything.
func checkExposure(ctx context.Context, o *node.Options, insecure bool) error {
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
		if !insecure {
			return fmt.Errorf("%s is beyond loopback and has no %s: %s, listen on 127.0.0.1, or allow it with --insecure", addr, protection, remedy)
		}
		o.Logger.Warn("listening beyond loopback without "+protection, "listen", addr)
	}
	return nil
}
