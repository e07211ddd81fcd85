package tlsfiles

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// setCAFile makes the world use a CA file with its own CA and the given parts.
func (w *world) setCAFile(t *testing.T, parts ...[]byte) {
	t.Helper()
	tlstest.Replace(t, w.paths.CA, slices.Concat(append([][]byte{w.ca.PEM}, parts...)...))
	w.advance(checkInterval)
	w.latest()
}

// side does the handshake of one end of a connection.
type side func(net.Conn) (net.Conn, error)

func asServer(config *tls.Config) side {
	return func(raw net.Conn) (net.Conn, error) {
		c := tls.Server(raw, config)
		return c, c.Handshake()
	}
}

func asClient(config *tls.Config) side {
	return func(raw net.Conn) (net.Conn, error) {
		config.ServerName = host
		c := tls.Client(raw, config)
		return c, c.Handshake()
	}
}

// role is a way in which a process uses its files.
type role struct {
	own func(*testing.T, *Files) side
	// other is the role of the peer.
	other func(*tls.Config) side
}

var roles = map[string]role{
	"gRPC server": {func(_ *testing.T, f *Files) side {
		return func(raw net.Conn) (net.Conn, error) {
			c, _, err := f.Credentials().ServerHandshake(raw)
			return c, err
		}
	}, asClient},
	"gRPC client": {func(t *testing.T, f *Files) side {
		return func(raw net.Conn) (net.Conn, error) {
			c, _, err := f.Credentials().ClientHandshake(t.Context(), host+":1", raw)
			return c, err
		}
	}, asServer},
	"Redis server": {func(_ *testing.T, f *Files) side { return asServer(f.ServerConfig(ClientCertRequired)) }, asClient},
	"etcd server":  {func(_ *testing.T, f *Files) side { return asServer(f.OptionalClientCertConfig([]string{"h2"})) }, asClient},
}

// connect returns the own end of a connection to a peer that has the given certificate, and echoes what it gets.
func (r role) connect(t *testing.T, w *world, pair tlstest.Pair) (net.Conn, error) {
	t.Helper()
	listener, err := net.Listen("tcp", host+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	own, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	other, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	own.SetDeadline(time.Now().Add(wait.Deadline))
	handshake := r.other(&tls.Config{RootCAs: w.ca.Pool(), Certificates: []tls.Certificate{pair.TLS(t)}, NextProtos: []string{"h2"}})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer other.Close()
		if c, err := handshake(other); err == nil {
			io.Copy(c, c)
		}
	}()
	t.Cleanup(func() {
		own.Close()
		<-ended
	})
	return r.own(t, w.Files)(own)
}

func echoes(c net.Conn) bool {
	_, writeErr := c.Write([]byte{1})
	_, readErr := c.Read(make([]byte, 1))
	return writeErr == nil && readErr == nil
}

func TestRevokedCertificatesAreRefusedAndDisconnected(t *testing.T) {
	for name, r := range roles {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			// The namesake is a second CA with the same name, and its certificate has the same serial number as the stolen one.
			namesake, revokedCA, intermediate := tlstest.NewCA(t, "ca"), w.ca.Intermediate(t, "revoked"), w.ca.Intermediate(t, "intermediate")
			stolen, stolenBelow, belowRevokedCA := w.ca.Node(t, host), intermediate.Node(t, host), revokedCA.Node(t, host)
			belowRevokedCA.Cert = slices.Concat(belowRevokedCA.Cert, revokedCA.PEM)
			sameSerial := issueNodeCert(t, namesake, func(c *x509.Certificate) { c.SerialNumber = stolen.Serial(t) })
			peers := []struct {
				name      string
				pair      tlstest.Pair
				isRevoked bool
				conn      net.Conn
			}{
				{name: "stolen", pair: stolen, isRevoked: true},
				{name: "revoked by an intermediate CA", pair: stolenBelow, isRevoked: true},
				{name: "of a revoked CA", pair: belowRevokedCA, isRevoked: true},
				{name: "good", pair: w.ca.Node(t, host)},
				{name: "good, of an intermediate CA", pair: intermediate.Node(t, host)},
				{name: "same serial number", pair: sameSerial},
			}
			w.setCAFile(t, namesake.PEM, intermediate.PEM)
			for i, p := range peers {
				var err error
				if peers[i].conn, err = r.connect(t, w, p.pair); err != nil {
					t.Fatalf("%s: %v", p.name, err)
				}
			}
			runtime.GC() // The list of peers must not forget a connection that is in use.
			w.setCAFile(t, w.ca.Revoke(t, stolen.Cert, revokedCA.PEM), namesake.PEM, intermediate.PEM, intermediate.Revoke(t, stolenBelow.Cert))
			for _, p := range peers {
				if echoes(p.conn) == p.isRevoked {
					t.Errorf("%s: the open connection works: %v", p.name, p.isRevoked)
				}
				if _, err := r.connect(t, w, p.pair); (err != nil) != p.isRevoked || (err != nil && !strings.Contains(err.Error(), "is revoked")) {
					t.Errorf("%s: a new connection gave the error %v", p.name, err)
				}
			}
			if len(w.log.lines("closed connections", "connections=3")) != 1 {
				t.Errorf("the log does not count the closed connections: %q", w.log.lines())
			}
		})
	}
}

func TestClientsOfOtherProtocolsRefuseRevokedServers(t *testing.T) {
	w := newWorld(t)
	stolen, good := w.ca.Node(t, host), w.ca.Node(t, host)
	list := w.ca.Revoke(t, stolen.Cert)
	w.setCAFile(t, list)
	withoutFiles := &tls.Config{RootCAs: w.ca.Pool()}
	if err := RefuseRevoked(withoutFiles, slices.Concat(w.ca.PEM, list)); err != nil {
		t.Fatal(err)
	}
	for name, config := range map[string]*tls.Config{"ClientConfig": w.ClientConfig(), "RefuseRevoked": withoutFiles} {
		r := role{func(*testing.T, *Files) side { return asClient(config) }, asServer}
		_, goodErr := r.connect(t, w, good)
		if _, err := r.connect(t, w, stolen); err == nil || goodErr != nil {
			t.Errorf("%s: got %v from a revoked server, and %v from another", name, err, goodErr)
		}
	}
}

func TestTheListOfPeersForgetsEndedConnections(t *testing.T) {
	w := newWorld(t)
	chains := [][]*x509.Certificate{{w.latest().leaf}}
	for i := range 10_000 {
		if i%100 == 0 {
			runtime.GC()
		}
		if err := w.mutualConfig(new(net.TCPConn), peerClient).VerifyConnection(tls.ConnectionState{VerifiedChains: chains}); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(w.peers.admitted); n > 1000 {
		t.Errorf("the list has %d peers, although all connections have ended", n)
	}
}

func TestInvalidListsLeaveTheOldOnesInUse(t *testing.T) {
	w := newWorld(t)
	stolen := w.ca.Node(t, host)
	list := w.ca.Revoke(t, stolen.Cert)
	w.setCAFile(t, list)
	block, _ := pem.Decode(list)
	ownCertificate, err := os.ReadFile(w.paths.Cert)
	if err != nil {
		t.Fatal(err)
	}
	critical := func(id int) []pkix.Extension {
		return []pkix.Extension{{Id: asn1.ObjectIdentifier{2, 5, 29, id}, Critical: true, Value: []byte{2, 1, 1}}}
	}
	for name, test := range map[string]struct {
		list []byte
		want string
	}{
		"forged":          {tlstest.NewCA(t, "ca").Revoke(t), `not signed by a CA of the file: add the certificate of its issuer "CN=ca"`},
		"without its end": {list[:len(list)/2], "cut off"},
		"without a start": {list[len(list)/2:], "cut off"},
		"joined lines":    {slices.Concat([]byte(strings.TrimSpace(string(list))), list), "cut off"},
		"damaged":         {pem.EncodeToMemory(&pem.Block{Type: block.Type, Bytes: block.Bytes[:50]}), "list 1 in the file is damaged"},
		"DER":             {block.Bytes, "openssl crl -inform der"},
		"delta":           {w.ca.RevokeWith(t, func(l *x509.RevocationList) { l.ExtraExtensions = critical(27) }), "use a complete list"},
		"indirect": {w.ca.RevokeWith(t, func(l *x509.RevocationList) {
			l.RevokedCertificateEntries[0].ExtraExtensions = critical(29)
		}, stolen.Cert), "use a complete list"},
		// All nodes may share this certificate. If the list applied, they would all lose each other.
		"own certificate": {w.ca.Revoke(t, ownCertificate), "is revoked by a list in --tls-ca"},
	} {
		w.setCAFile(t, test.list)
		_, err := Load(Options{Paths: Paths(w.paths), Host: host})
		if reason := w.InvalidReason(); err == nil || err.Error() != reason || !strings.Contains(reason, test.want) {
			t.Errorf("%s: got %v at the start and %q later, want %q", name, err, reason, test.want)
		}
		if _, err := roles["gRPC server"].connect(t, w, stolen); err == nil {
			t.Errorf("%s: the previous list no longer applies", name)
		}
	}
}

func TestListsSavedInOtherWays(t *testing.T) {
	w := newWorld(t)
	a, b := w.ca.Client(t).Cert, w.ca.Client(t).Cert
	w.setCAFile(t, w.ca.Revoke(t, a, b))
	_, want := w.Revoked()
	for way, content := range saved.Variants(string(slices.Concat(w.ca.Revoke(t, b), w.ca.PEM, w.ca.Revoke(t, b, a)))) {
		write(t, w.paths.CA, content)
		f, err := Load(Options{Paths: Paths(w.paths)})
		if err != nil {
			t.Fatalf("%s: %v", way, err)
		}
		if count, digest := f.Revoked(); count != 2 || digest != want {
			t.Errorf("%s: got %d certificates with the digest %x, want 2 with %x", way, count, digest, want)
		}
	}
}

// The file has a CA, and the list that "openssl ca -gencrl" has written without a crlnumber in its configuration.
func TestAListOfVersion1(t *testing.T) {
	content, err := os.ReadFile("testdata/version1.pem")
	if err != nil {
		t.Fatal(err)
	}
	authorities, err := parseCertificates(content)
	if err != nil {
		t.Fatal(err)
	}
	if r, err := parseRevocations(content, authorities); err != nil || len(r.issuers[big.NewInt(4711).Text(16)]) != 1 {
		t.Errorf("got %v and the error %v, want the serial number 4711", r.issuers, err)
	}
}

func TestAnOutdatedListAppliesWithAWarning(t *testing.T) {
	w := newWorld(t)
	stolen := w.ca.Node(t, host)
	list := w.ca.Revoke(t, stolen.Cert)
	w.advance(tlstest.Validity * 3 / 4)
	w.setCAFile(t, list)
	w.warn(w.latest())
	w.warn(w.latest())
	if _, err := roles["gRPC server"].connect(t, w, stolen); err == nil || w.ListWarning() == "" || len(w.log.lines("is outdated since")) != 1 {
		t.Errorf("got the error %v, the warning %q and the log %q; want a refusal, and one line", err, w.ListWarning(), w.log.lines())
	}
	w.setCAFile(t, w.ca.RevokeWith(t, func(l *x509.RevocationList) { l.NextUpdate = time.Now().Add(2 * tlstest.Validity) }), list)
	if warning := w.ListWarning(); warning != "" {
		t.Errorf("got %q although a newer list was added", warning)
	}
}

func TestAListInTheWrongFileIsReported(t *testing.T) {
	w := newWorld(t)
	pair := w.ca.Node(t, host)
	pair.Cert = slices.Concat(pair.Cert, w.ca.Revoke(t))
	w.paths.Write(t, pair, w.ca)
	w.advance(checkInterval)
	if warning := w.ListWarning(); !strings.Contains(warning, "append it to --tls-ca") {
		t.Errorf("got the warning %q", warning)
	}
}
