package tlsfiles

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// serve serves gRPC health checks with the given credentials until the test ends.
func serve(t *testing.T, creds credentials.TransportCredentials) (addr string) {
	t.Helper()
	listener, err := net.Listen("tcp", host+":0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.Creds(creds))
	healthv1.RegisterHealthServer(server, health.NewServer())
	served := make(chan struct{})
	go func() {
		defer close(served)
		server.Serve(listener)
	}()
	t.Cleanup(func() {
		server.Stop()
		<-served
	})
	return listener.Addr().String()
}

// call makes a connection and one call over it.
func call(t *testing.T, addr string, creds credentials.TransportCredentials) error {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(creds))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	_, err = healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
	return err
}

func TestNodesCallEachOther(t *testing.T) {
	w := newWorld(t)
	addr := serve(t, w.Credentials())
	if err := call(t, addr, w.Credentials()); err != nil {
		t.Error(err)
	}
	if err := call(t, addr, w.Credentials().Clone()); err != nil {
		t.Errorf("with a clone: %v", err)
	}
}

// The client's handshake must fail if the server's certificate or protocol is wrong.
func TestCallerRefuses(t *testing.T) {
	w := newWorld(t)
	other := tlstest.NewCA(t, "other")
	server := func(pair tlstest.Pair, change func(*tls.Config)) *tls.Config {
		config := &tls.Config{Certificates: []tls.Certificate{pair.TLS(t)}, NextProtos: []string{"h2"}}
		change(config)
		return config
	}
	noChange := func(*tls.Config) {}
	for name, test := range map[string]struct {
		// server is nil for a server without TLS.
		server *tls.Config
		// want is a part of the error, or empty if the handshake must succeed.
		want string
	}{
		"good":          {server(w.ca.Node(t, host), noChange), ""},
		"expired":       {server(issueNodeCert(t, w.ca, tlstest.MakeExpired), noChange), "expired"},
		"not yet valid": {server(issueNodeCert(t, w.ca, tlstest.MakeNotYetValid), noChange), "not yet valid"},
		"wrong CA":      {server(other.Node(t, host), noChange), "unknown authority"},
		"wrong SAN":     {server(w.ca.Node(t, "10.0.0.1", "n2.example"), noChange), "valid for 10.0.0.1"},
		"no SAN":        {server(w.ca.Node(t), noChange), host},
		"no server":     {server(issueNodeCert(t, w.ca, func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} }), noChange), "usage"},
		"TLS 1.0":       {server(w.ca.Node(t, host), func(c *tls.Config) { c.MinVersion, c.MaxVersion = tls.VersionTLS10, tls.VersionTLS10 }), "version"},
		"TLS 1.2":       {server(w.ca.Node(t, host), func(c *tls.Config) { c.MaxVersion = tls.VersionTLS12 }), "version"},
		"plain text":    {nil, "does not look like a TLS handshake"},
	} {
		t.Run(name, func(t *testing.T) {
			listener, err := net.Listen("tcp", host+":0")
			if err != nil {
				t.Fatal(err)
			}
			defer listener.Close()
			serverResult := make(chan error, 1)
			go func() {
				raw, err := listener.Accept()
				if err != nil {
					serverResult <- err
					return
				}
				defer raw.Close()
				raw.SetDeadline(time.Now().Add(wait.Deadline))
				if test.server == nil {
					_, err = raw.Write([]byte("-ERR what is this?\r\n"))
				} else {
					err = tls.Server(raw, test.server).Handshake()
				}
				serverResult <- err
				raw.Read(make([]byte, 1)) // Wait until the caller hangs up.
			}()
			raw, err := net.Dial("tcp", listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer raw.Close()
			_, _, err = w.Credentials().ClientHandshake(t.Context(), listener.Addr().String(), raw)
			switch {
			case test.want == "" && err != nil:
				t.Errorf("refused: %v", err)
			case test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want)):
				t.Errorf("%v, want a refusal about %q", err, test.want)
			}
			raw.Close()
			<-serverResult
		})
	}
}

// A handshake with a silent server must end at the caller's deadline.
func TestCallerLeavesAServerThatStalls(t *testing.T) {
	w := newWorld(t)
	listener, err := net.Listen("tcp", host+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	raw, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, _, err := w.Credentials().ClientHandshake(ctx, listener.Addr().String(), raw); err == nil || ctx.Err() == nil {
		t.Errorf("the handshake returned %v, want an error, and not before the deadline", err)
	}
}

// After a rotation through a bundle of both CAs, both ends must present and require the new
// certificates, and reject the old CA. Established connections must keep working.
func TestRotation(t *testing.T) {
	server, caller := newWorld(t), newWorld(t)
	bothCAs := []*tlstest.CA{server.ca, caller.ca}
	// They trust each other's CA first, as in the middle of a rotation.
	serverPair, callerPair := server.ca.Node(t, host), caller.ca.Client(t)
	server.paths.Write(t, serverPair, bothCAs...)
	caller.paths.Write(t, caller.ca.Node(t, host), bothCAs...)
	server.advance(checkInterval)
	caller.advance(checkInterval)
	addr := serve(t, server.Credentials())
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(caller.Credentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	check := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
		defer cancel()
		_, err := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
		return err
	}
	if err := check(); err != nil {
		t.Fatalf("in the middle of a rotation: %v", err)
	}

	next := tlstest.NewCA(t, "next")
	server.paths.Write(t, next.Node(t, host), next)
	server.advance(checkInterval)
	if err := call(t, addr, caller.Credentials()); err == nil {
		t.Error("the server still takes a certificate of the CA that is gone, or the caller takes a server of a CA it does not know")
	}
	oldCertCredentials := credentials.NewTLS(&tls.Config{RootCAs: next.Pool(), Certificates: []tls.Certificate{callerPair.TLS(t)}})
	if err := call(t, addr, oldCertCredentials); err == nil {
		t.Error("the server still takes a certificate of the CA that is gone")
	}
	if err := check(); err != nil {
		t.Errorf("on the established connection: %v", err)
	}
	caller.paths.Write(t, next.Node(t, host), next)
	caller.advance(checkInterval)
	if err := call(t, addr, caller.Credentials()); err != nil {
		t.Errorf("with new files at both ends: %v", err)
	}
}

// A caller whose certificate is refused must learn why, even if it writes to a connection
// that is already closed.
func TestRefusedCallerLearnsWhy(t *testing.T) {
	w, stranger := newWorld(t), newWorld(t)
	stranger.ca = tlstest.NewCA(t, "strange") // The caller must present its certificate although the server does not name this CA.
	stranger.paths.Write(t, stranger.ca.Client(t), w.ca, stranger.ca)
	stranger.options.Host = ""
	stranger.advance(checkInterval)
	listener, err := net.Listen("tcp", host+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	refused := make(chan error, 1)
	go func() {
		raw, err := listener.Accept()
		if err == nil {
			_, _, err = w.Credentials().ServerHandshake(raw)
			raw.Close()
		}
		refused <- err
	}()
	raw, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	conn, _, err := stranger.Credentials().ClientHandshake(t.Context(), listener.Addr().String(), raw)
	if err != nil {
		t.Fatalf("the caller's side of the handshake: %v", err)
	}
	if err := <-refused; err == nil || !strings.Contains(err.Error(), "unknown authority") {
		t.Fatalf("the server's side: %v", err)
	}
	deadline := time.Now().Add(wait.Deadline)
	for err == nil && time.Now().Before(deadline) {
		_, err = conn.Write([]byte("PRI * HTTP/2.0"))
	}
	if err == nil || !strings.Contains(err.Error(), "unknown certificate authority") {
		t.Errorf("the caller got %v, want an error about the unknown authority", err)
	}
}
