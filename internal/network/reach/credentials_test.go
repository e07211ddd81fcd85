package reach

import (
	"crypto/tls"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
)

// patientConn ignores deadlines of reads, which a busy machine could miss.
type patientConn struct{ net.Conn }

func (patientConn) SetReadDeadline(time.Time) error { return nil }

// Programs bring their own credentials, and must still learn why the node hangs up.
func TestAWriteReportsTheRefusalOfACertificate(t *testing.T) {
	ca, other := tlstest.NewCA(t, "ca"), tlstest.NewCA(t, "other")
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{ca.Node(t, "127.0.0.1").TLS(t)}, NextProtos: []string{"h2"},
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: ca.Pool(),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	go func() {
		if conn, err := listener.Accept(); err == nil {
			conn.(*tls.Conn).Handshake()
			conn.Close()
		}
	}()
	raw, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	own := credentials.NewTLS(&tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{other.Client(t).TLS(t)}})
	conn, _, err := CountingCredentials(own, func(int) {}).ClientHandshake(t.Context(), listener.Addr().String(), patientConn{raw})
	for err == nil {
		_, err = conn.Write([]byte("request"))
	}
	if !strings.Contains(err.Error(), "certificate required") {
		t.Errorf("the error is %q, want the alert", err)
	}
}
