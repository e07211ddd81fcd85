package node

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node/internal/security"
)

// tlsFiles writes the files of a node with a certificate for hosts.
func tlsFiles(t *testing.T, ca *tlstest.CA, hosts ...string) tlsfiles.Paths {
	t.Helper()
	files := tlstest.FilesIn(t.TempDir())
	files.Write(t, ca.Node(t, hosts...), ca)
	return tlsfiles.Paths(files)
}

// testPort is one of a node's ports. request is a first request, and wantText is a part of its
// response.
type testPort struct {
	cl                *world
	name, addr        string
	protos            []string
	request, wantText string
	// needsCert is true if the port requires a client certificate.
	needsCert bool
}

// portsOf returns the ports of n, whose RESP port requires a certificate, and the RESP port
// of withPassword.
func portsOf(n, withPassword testNode) []testPort {
	a, p := n.Addresses(), withPassword.Addresses()
	const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	return []testPort{
		// The last field of each port is needsCert. The gRPC port responds with an HTTP/2 SETTINGS frame.
		{n.cl, "gRPC", a.GRPC, []string{"h2"}, preface, "\x04\x00\x00\x00\x00\x00", true},
		{n.cl, "RESP", a.RESP, nil, "PING\r\n", "+PONG\r\n", true},
		{n.cl, "RESP with a password", p.RESP, nil, "PING\r\n", "-NOAUTH", false},
		{n.cl, "HTTP", a.HTTP, nil, "GET /healthz HTTP/1.0\r\n\r\n", " 200 OK", false},
	}
}

// probe sends the port's request and returns the response. It uses no TLS if config is nil.
func (p testPort) probe(config *tls.Config) (string, error) {
	raw, err := p.cl.Dial(context.Background(), "tcp", p.addr)
	if err != nil {
		return "", err
	}
	defer raw.Close()
	raw.SetDeadline(time.Now().Add(10 * time.Second))
	conn := raw
	if config != nil {
		config = config.Clone()
		config.NextProtos = p.protos
		config.ServerName, _, _ = net.SplitHostPort(p.addr)
		conn = tls.Client(raw, config)
	}
	if _, err := io.WriteString(conn, p.request); err != nil {
		return "", err
	}
	response := make([]byte, 64)
	n, err := io.ReadAtLeast(conn, response, len(p.wantText))
	return string(response[:n]), err
}

// Each port accepts the clients that it should, and no others.
func TestTLSPortsAcceptOnlyTheRightClients(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		ca, other := tlstest.NewCA(t, "ca"), tlstest.NewCA(t, "other")
		cl.adjust = func(i int, o *Options) {
			o.TLS = tlsFiles(t, ca, cl.Nodes[i].Host)
			o.Join = nil
			if i == 1 {
				o.RespPassword = "secret"
			}
		}
		n, withPassword := cl.add(), cl.add()
		client := func(pair tlstest.Pair) *tls.Config {
			return &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{pair.TLS(t)}}
		}
		withMaxVersion := func(version uint16) *tls.Config {
			config := client(ca.Client(t))
			config.MinVersion = tls.VersionTLS10
			config.MaxVersion = version
			return config
		}
		for _, caller := range []struct {
			name   string
			config *tls.Config
			// validCert is true if the ports that require a certificate accept the caller.
			validCert bool
			// validTLS is true if the other ports accept the caller.
			validTLS bool
		}{
			{"good", client(ca.Client(t)), true, true},
			{"a node", client(ca.Node(t, hostOf(n))), true, true},
			{"expired", client(ca.Issue(t, tlstest.MakeExpired)), false, true},
			{"not yet valid", client(ca.Issue(t, tlstest.MakeNotYetValid)), false, true},
			{"of another CA", client(other.Client(t)), false, true},
			{"for servers only", client(ca.Issue(t, func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth} })), false, true},
			{"without certificate", &tls.Config{RootCAs: ca.Pool()}, false, true},
			{"TLS 1.0", withMaxVersion(tls.VersionTLS10), false, false},
			{"TLS 1.2", withMaxVersion(tls.VersionTLS12), false, false},
			{"plain text", nil, false, false},
		} {
			for _, port := range portsOf(n, withPassword) {
				response, err := port.probe(caller.config)
				isAccepted := err == nil && strings.Contains(response, port.wantText)
				isTLSEnough := caller.validTLS && !port.needsCert
				if want := caller.validCert || isTLSEnough; isAccepted != want {
					t.Errorf("%s at %s: let in %v, want %v (%q, %v)", caller.name, port.name, isAccepted, want, response, err)
				}
				if e, ok := err.(net.Error); ok && e.Timeout() {
					t.Errorf("%s at %s: neither let in nor refused", caller.name, port.name)
				}
			}
		}
		if got := n.security.Files.Expires(); got.After(time.Now().Add(tlstest.Validity)) || got.Before(time.Now()) {
			t.Errorf("the certificate expires at %s", got)
		}
	})
}

// A handshake that stalls ends by its deadline and delays no other client.
func TestTLSHandshakeThatStalls(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		ca := tlstest.NewCA(t, "ca")
		cl.adjust = func(i int, o *Options) { o.TLS = tlsFiles(t, ca, cl.Nodes[i].Host) }
		n := cl.add()
		good := &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Client(t).TLS(t)}}
		ports := portsOf(n, n)
		ports = append(ports[:2], ports[3])
		type stalledConn struct {
			what string
			conn net.Conn
		}
		var all []stalledConn
		for _, port := range ports {
			for what, request := range map[string]string{"nothing": "", "half a hello": "\x16\x03\x01\x07\xd0\x01\x00\x07\xcc"} {
				conn, err := cl.Dial(t.Context(), "tcp", port.addr)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				io.WriteString(conn, request)
				all = append(all, stalledConn{port.name + ", " + what, conn})
			}
		}
		for _, port := range ports {
			if response, err := port.probe(good); err != nil || !strings.Contains(response, port.wantText) {
				t.Errorf("%s, while others stall: got %q (%v), want the usual response", port.name, response, err)
			}
		}
		for _, s := range all {
			s.conn.SetReadDeadline(time.Now().Add(security.HandshakeTimeout + time.Second))
			// The HTTP port may send an error before it closes the connection.
			if _, err := io.Copy(io.Discard, s.conn); err != nil {
				if e, ok := err.(net.Error); ok && e.Timeout() {
					t.Errorf("%s: not disconnected", s.what)
				}
			}
		}
	})
}

// Three nodes form a cluster over TLS and serve. All their files are replaced without a
// restart, ending with those of another CA. Afterwards the cluster accepts a restarted
// node, and refuses a node with the old files.
func TestTLSCluster(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		oldCA, nextCA := tlstest.NewCA(t, "old"), tlstest.NewCA(t, "next")
		files := make(map[int]tlsfiles.Paths)
		cl.adjust = func(i int, o *Options) {
			if _, written := files[i]; !written {
				files[i] = tlsFiles(t, oldCA, cl.Nodes[i].Host)
			}
			o.TLS = files[i]
		}
		clientOf := func(ca *tlstest.CA) *tls.Config {
			return &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Client(t).TLS(t)}}
		}
		cl.TLS = clientOf(oldCA)
		nodes := cl.createCluster(3)
		oldClient := cl.ClientWithTLS(clientOf(oldCA), 1)
		if _, err := oldClient.Put(t.Context(), "k", []byte("1")); err != nil {
			t.Fatal(err)
		}
		// Reach every leader through each node's internal client, as the RESP port does.
		for i, n := range nodes {
			for j := range 16 {
				if _, err := n.servers.pool.First().Put(t.Context(), fmt.Sprint("own-", j), nil); err != nil {
					t.Fatalf("own-%d through n%d: %v", j, i+1, err)
				}
			}
		}

		anyCA := oldCA.Pool()
		anyCA.AppendCertsFromPEM(nextCA.PEM)
		watcher := &tls.Config{RootCAs: anyCA}
		for i, step := range []struct {
			signer  *tlstest.CA
			trusted []*tlstest.CA
		}{{oldCA, []*tlstest.CA{oldCA, nextCA}}, {nextCA, []*tlstest.CA{oldCA, nextCA}}, {nextCA, []*tlstest.CA{nextCA}}} {
			for j, n := range nodes {
				pair := step.signer.Node(t, hostOf(n))
				tlstest.Files(files[j]).Write(t, pair, step.trusted...)
				wait.For(t, "the new certificate is in use", func() bool { return presentsCert(n, watcher, pair.Serial(t)) })
			}
			if _, err := oldClient.Put(t.Context(), "k", fmt.Append(nil, i)); err != nil {
				t.Fatalf("a client from before, at step %d: %v", i, err)
			}
		}
		newClient := cl.ClientWithTLS(clientOf(nextCA), 0)
		if item, err := newClient.Get(t.Context(), "k"); err != nil || string(item.Value) != "2" {
			t.Fatalf("with the new CA: got %q (%v), want 2", item.Value, err)
		}
		shortCtx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		if _, err := cl.ClientWithTLS(clientOf(oldCA), 0).Get(shortCtx, "k"); err == nil {
			t.Error("a client of the old CA is let in")
		}

		nodes[2].stop()
		cl.TLS = clientOf(nextCA)
		cl.Start(2)
		cl.Settle()
		if _, err := cl.ClientWithTLS(clientOf(nextCA), 2).Put(t.Context(), "k", []byte("3")); err != nil {
			t.Errorf("through the node that was started again: %v", err)
		}

		n := cl.add()
		registerCtx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if err := n.WaitRegistered(registerCtx); err == nil {
			t.Error("a node with a certificate of the old CA was registered")
		}
	})
}

// presentsCert reports whether a node presents the certificate with this serial number.
func presentsCert(n testNode, caller *tls.Config, serial *big.Int) bool {
	conn, err := n.cl.DialTLS(context.Background(), n.Addresses().GRPC, caller)
	if err != nil {
		return false
	}
	defer conn.Close()
	return conn.(*tls.Conn).ConnectionState().PeerCertificates[0].SerialNumber.Cmp(serial) == 0
}

// The error of a Go client says so if only one side may be using TLS, or if its certificate is of another CA.
func TestAClientNamesAMismatchOfTLS(t *testing.T) {
	ca := tlstest.NewCA(t, "ca")
	foreign := tlstest.NewCA(t, "other").Client(t).TLS(t)
	for want, hasTLS := range map[string]struct{ node, client bool }{
		"require TLS": {node: true},
		"this client uses TLS, but the port does not": {client: true},
		"no certificate of the cluster's CA":          {node: true, client: true},
	} {
		cl := onLoopback(t)
		var options client.Options
		if hasTLS.node {
			cl.adjust = func(_ int, o *Options) { o.TLS = tlsFiles(t, ca, "127.0.0.1") }
		}
		if hasTLS.client {
			options.Credentials = credentials.NewTLS(&tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{foreign}})
		}
		options.Servers = []string{cl.add().Addresses().GRPC}
		c, err := client.New(options)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		wait.For(t, "an error with: "+want, func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			defer cancel()
			_, err := c.Get(ctx, "key")
			t.Log(err)
			return errors.Is(err, client.ErrUnavailable) && strings.Contains(err.Error(), want)
		})
	}
}
