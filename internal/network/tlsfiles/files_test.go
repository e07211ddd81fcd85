package tlsfiles

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
)

const host = "127.0.0.1"

// world is a set of loaded TLS files, with a fake clock and a captured log.
type world struct {
	*Files
	paths tlstest.Files
	ca    *tlstest.CA
	log   *logBuffer
	// clock is the time in Unix nanoseconds.
	clock atomic.Int64
}

func newWorld(t *testing.T) *world {
	t.Helper()
	w := &world{paths: tlstest.FilesIn(t.TempDir()), ca: tlstest.NewCA(t, "ca"), log: new(logBuffer)}
	w.paths.Write(t, w.ca.Node(t, host), w.ca)
	w.clock.Store(time.Now().UnixNano())
	var err error
	w.Files, err = load(Options{Paths: Paths(w.paths), Host: host, Logger: slog.New(slog.NewTextHandler(w.log, nil))}, w.currentTime)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func (w *world) currentTime() time.Time  { return time.Unix(0, w.clock.Load()) }
func (w *world) advance(d time.Duration) { w.clock.Add(int64(d)) }
func (w *world) serial() *big.Int        { return w.latest().leaf.SerialNumber }

type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

// lines returns the logged lines that contain all the words.
func (l *logBuffer) lines(words ...string) (found []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
next:
	for line := range strings.Lines(l.text.String()) {
		for _, word := range words {
			if !strings.Contains(line, word) {
				continue next
			}
		}
		found = append(found, line)
	}
	return found
}

// Users copy certificates and keys through all kinds of editors and machines.
func TestFilesSavedInOtherWays(t *testing.T) {
	ca, other := tlstest.NewCA(t, "ca"), tlstest.NewCA(t, "other")
	pair := ca.Node(t, host)
	bundle := saved.Variants(string(ca.PEM) + string(other.PEM))
	certs, keys := saved.Variants(string(pair.Cert)), saved.SecretVariants(string(pair.Key))
	indented := func(text []byte) []byte { return []byte("  " + strings.ReplaceAll(string(text), "\n", "\n  ")) }
	bundle["indented"], certs["indented"], keys["indented"] = indented(ca.PEM), indented(pair.Cert), indented(pair.Key)
	for way := range keys {
		if certs[way] == nil {
			bundle[way], certs[way] = ca.PEM, pair.Cert // Only keys may have this form.
		}
		paths := tlstest.FilesIn(t.TempDir())
		write(t, paths.CA, bundle[way])
		write(t, paths.Cert, certs[way])
		write(t, paths.Key, keys[way])
		if _, err := Load(Options{Paths: Paths(paths), Host: host}); err != nil {
			t.Errorf("%s: %v", way, err)
		}
	}
}

// Each mistake in the files must give a one-line error that names the file and the problem.
func TestLoadRefuses(t *testing.T) {
	ca, other := tlstest.NewCA(t, "ca"), tlstest.NewCA(t, "other")
	good := ca.Node(t, host)
	for name, test := range map[string]struct {
		spoil func(t *testing.T, f tlstest.Files)
		want  []string
	}{
		"no CA file":    {func(t *testing.T, f tlstest.Files) { remove(t, f.CA) }, []string{"--tls-ca", "ca.crt", "no such file"}},
		"no cert file":  {func(t *testing.T, f tlstest.Files) { remove(t, f.Cert) }, []string{"--tls-cert", "node.crt", "no such file"}},
		"no key file":   {func(t *testing.T, f tlstest.Files) { remove(t, f.Key) }, []string{"--tls-key", "node.key", "no such file"}},
		"a directory":   {func(t *testing.T, f tlstest.Files) { remove(t, f.CA); mkdir(t, f.CA) }, []string{"--tls-ca", "not a regular file"}},
		"nonsense CA":   {func(t *testing.T, f tlstest.Files) { write(t, f.CA, []byte("nonsense")) }, []string{"--tls-ca", "no certificate in PEM"}},
		"empty CA":      {func(t *testing.T, f tlstest.Files) { write(t, f.CA, nil) }, []string{"--tls-ca", "no certificate in PEM"}},
		"nonsense cert": {func(t *testing.T, f tlstest.Files) { write(t, f.Cert, []byte("nonsense")) }, []string{"--tls-cert", "no certificate in PEM"}},
		"nonsense key":  {func(t *testing.T, f tlstest.Files) { write(t, f.Key, []byte("nonsense")) }, []string{"--tls-key", "no private key in PEM"}},
		"huge":          {func(t *testing.T, f tlstest.Files) { write(t, f.CA, make([]byte, fileBytesMax+1)) }, []string{"--tls-ca", "right file"}},
		"cut off":       {func(t *testing.T, f tlstest.Files) { write(t, f.CA, ca.PEM[:len(ca.PEM)-40]) }, []string{"--tls-ca", "cut off"}},
		"second of a bundle damaged": {func(t *testing.T, f tlstest.Files) {
			write(t, f.CA, append(bytes.Clone(ca.PEM), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte("x")})...))
		}, []string{"--tls-ca", "certificate 2", "damaged"}},
		"UTF-16 without a mark": {func(t *testing.T, f tlstest.Files) {
			write(t, f.Cert, saved.SecretVariants(string(good.Cert))["UTF-16 without a mark"])
		}, []string{"--tls-cert", "node.crt", "save it as plain text in UTF-8"}},
		"DER": {func(t *testing.T, f tlstest.Files) {
			block, _ := pem.Decode(good.Cert)
			write(t, f.Cert, block.Bytes)
		}, []string{"--tls-cert", "DER"}},
		"swapped":         {func(t *testing.T, f tlstest.Files) { write(t, f.Cert, good.Key); write(t, f.Key, good.Cert) }, []string{"--tls-cert", "swapped"}},
		"cert as key":     {func(t *testing.T, f tlstest.Files) { write(t, f.Key, good.Cert) }, []string{"--tls-key", "swapped"}},
		"damaged key":     {func(t *testing.T, f tlstest.Files) { write(t, f.Key, badKey(nil)) }, []string{"--tls-key", "node.key", "parse"}},
		"old passphrase":  {func(t *testing.T, f tlstest.Files) { write(t, f.Key, badKey(map[string]string{"DEK-Info": "x"})) }, []string{"--tls-key", "passphrase"}},
		"new passphrase":  {func(t *testing.T, f tlstest.Files) { write(t, f.Key, encryptedKey()) }, []string{"--tls-key", "passphrase"}},
		"another's key":   {func(t *testing.T, f tlstest.Files) { write(t, f.Key, ca.Node(t, host).Key) }, []string{"--tls-key", "does not belong to", "node.crt"}},
		"of another CA":   {func(t *testing.T, f tlstest.Files) { f.Write(t, other.Node(t, host), ca) }, []string{"node.crt is not signed by a CA of --tls-ca", "ca.crt"}},
		"of no server":    {func(t *testing.T, f tlstest.Files) { f.Write(t, ca.Client(t), ca) }, []string{"--tls-cert", "serverAuth, clientAuth"}},
		"for no host":     {func(t *testing.T, f tlstest.Files) { f.Write(t, ca.Node(t), ca) }, []string{"valid for no host, but others reach this node at 127.0.0.1", "subjectAltName", "--advertise"}},
		"for other hosts": {func(t *testing.T, f tlstest.Files) { f.Write(t, ca.Node(t, "n1.example", "10.1.2.3"), ca) }, []string{"valid for n1.example 10.1.2.3, but"}},
		"expired":         {func(t *testing.T, f tlstest.Files) { f.Write(t, issueNodeCert(t, ca, tlstest.MakeExpired), ca) }, []string{"--tls-cert", "expired at"}},
		"not yet valid":   {func(t *testing.T, f tlstest.Files) { f.Write(t, issueNodeCert(t, ca, tlstest.MakeNotYetValid), ca) }, []string{"--tls-cert", "not valid before", "clock"}},
		"expired CA": {func(t *testing.T, f tlstest.Files) {
			old := tlstest.NewExpiredCA(t, "old")
			f.Write(t, old.Node(t, host), old)
		}, []string{"not signed by a CA of --tls-ca", "expired"}},
	} {
		t.Run(name, func(t *testing.T) {
			paths := tlstest.FilesIn(t.TempDir())
			paths.Write(t, good, ca)
			if _, err := Load(Options{Paths: Paths(paths), Host: host}); err != nil {
				t.Fatalf("with intact files: %v", err)
			}
			test.spoil(t, paths)
			_, err := Load(Options{Paths: Paths(paths), Host: host})
			if err == nil {
				t.Fatal("Load accepted the files")
			}
			for _, word := range test.want {
				if !strings.Contains(err.Error(), word) {
					t.Errorf("%q lacks %q", err, word)
				}
			}
			if strings.Contains(err.Error(), "\n") {
				t.Errorf("%q is more than a line", err)
			}
		})
	}
}

// Load must refuse an incomplete set of files, and a wildcard address as the host.
func TestLoadRefusesOptions(t *testing.T) {
	paths := tlstest.FilesIn(t.TempDir())
	ca := tlstest.NewCA(t, "ca")
	paths.Write(t, ca.Node(t, "n1.example", "::"), ca)
	for _, test := range []struct {
		paths Paths
		host  string
		want  string
	}{
		{Paths{}, host, "no TLS files"},
		{Paths{CA: paths.CA}, host, "all three"},
		{Paths{CA: paths.CA, Cert: paths.Cert}, host, "all three"},
		{Paths{Cert: paths.Cert, Key: paths.Key}, host, "all three"},
		{Paths(paths), "::", "--advertise"},
		{Paths(paths), "0.0.0.0", "--advertise"},
	} {
		if _, err := Load(Options{Paths: test.paths, Host: test.host}); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%+v for %q: got %v, want an error with %q", test.paths, test.host, err, test.want)
		}
	}
	if _, err := Load(Options{Paths: Paths(paths), Host: "n1.example"}); err != nil {
		t.Error(err)
	}
}

// A client's certificate need not name a host or be valid for servers. An intermediate CA
// may follow it in the same file.
func TestLoadForAClient(t *testing.T) {
	paths := tlstest.FilesIn(t.TempDir())
	ca := tlstest.NewCA(t, "ca")
	paths.Write(t, ca.Client(t), ca)
	if _, err := Load(Options{Paths: Paths(paths)}); err != nil {
		t.Error(err)
	}
	paths.Write(t, ca.Issue(t, func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth} }), ca)
	if _, err := Load(Options{Paths: Paths(paths)}); err == nil || !strings.Contains(err.Error(), "clientAuth") {
		t.Errorf("a certificate for servers only: %v", err)
	}
	middle := ca.Intermediate(t, "middle")
	pair := middle.Client(t)
	paths.Write(t, pair, ca)
	if _, err := Load(Options{Paths: Paths(paths)}); err == nil || !strings.Contains(err.Error(), "not signed by a CA") {
		t.Errorf("with a missing intermediate: %v", err)
	}
	pair.Cert = append(pair.Cert, middle.PEM...)
	paths.Write(t, pair, ca)
	if _, err := Load(Options{Paths: Paths(paths)}); err != nil {
		t.Errorf("with the intermediate behind the certificate: %v", err)
	}
}

func issueNodeCert(t *testing.T, ca *tlstest.CA, change func(*x509.Certificate)) tlstest.Pair {
	return ca.NodeWith(t, change, host)
}

func write(t *testing.T, path string, content []byte) {
	t.Helper()
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

func remove(t *testing.T, path string) {
	t.Helper()
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
}

func mkdir(t *testing.T, path string) {
	t.Helper()
	if err := os.Mkdir(path, 0o755); err != nil {
		t.Fatal(err)
	}
}

func badKey(headers map[string]string) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Headers: headers, Bytes: []byte("x")})
}

func encryptedKey() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "ENCRYPTED PRIVATE KEY", Bytes: []byte("x")})
}

// Changed files must take effect together, at the next check.
func TestChangedFilesAreTaken(t *testing.T) {
	w := newWorld(t)
	newCA := tlstest.NewCA(t, "new")
	next := newCA.Node(t, host)
	w.paths.Write(t, next, newCA)
	if w.serial().Cmp(next.Serial(t)) == 0 {
		t.Error("the files were reloaded before checkInterval had passed")
	}
	w.advance(checkInterval)
	if w.serial().Cmp(next.Serial(t)) != 0 {
		t.Error("the new files are not in use after checkInterval")
	}
	if lines := w.log.lines("now using new TLS files"); len(lines) != 1 {
		t.Errorf("logged %q, want one line about the new files", lines)
	}
	// Replace the files with symbolic links, as happens to a secret that is mounted in a container. The targets of the
	// links get the modification time of the old certificate, so that the time does not reveal the change.
	w.advance(checkInterval)
	info, err := os.Stat(w.paths.Cert)
	if err != nil {
		t.Fatal(err)
	}
	linked := newCA.Node(t, host)
	for path, content := range map[string][]byte{w.paths.Cert: linked.Cert, w.paths.Key: linked.Key} {
		target := filepath.Join(t.TempDir(), "file")
		write(t, target, content)
		if err := os.Chtimes(target, info.ModTime(), info.ModTime()); err != nil {
			t.Fatal(err)
		}
		remove(t, path)
		if err := os.Symlink(target, path); err != nil {
			t.Fatal(err)
		}
	}
	if w.serial().Cmp(linked.Serial(t)) != 0 {
		t.Error("the targets of the new links are not in use")
	}
}

// Files must still be checked after the clock was set back.
func TestClockSetBack(t *testing.T) {
	w := newWorld(t)
	next := w.ca.Node(t, host)
	w.paths.Write(t, next, w.ca)
	w.advance(-30 * time.Minute)
	if w.serial().Cmp(next.Serial(t)) != 0 {
		t.Error("the files were not checked after the clock was set back")
	}
}

func TestUnchangedFilesAreNotRead(t *testing.T) {
	w := newWorld(t)
	before := w.latest()
	for range 10 {
		w.advance(checkInterval)
		if w.latest() != before {
			t.Fatal("the files were read again")
		}
	}
	// Rewriting the files with the same content must not count as a change.
	for _, path := range []string{w.paths.CA, w.paths.Cert, w.paths.Key} {
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		tlstest.Replace(t, path, content)
	}
	w.advance(checkInterval)
	w.latest()
	if lines := w.log.lines("TLS files"); len(lines) != 0 {
		t.Errorf("logged %q, want nothing", lines)
	}
}

// A check of the files may block on the disk. Other callers must use the current files
// meanwhile.
func TestCallersDoNotWaitForAFileCheck(t *testing.T) {
	w := newWorld(t)
	before := w.latest()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.advance(time.Hour)
	if w.latest() != before {
		t.Error("the files changed although the check was blocked")
	}
}

// Broken files must be logged once, and the previous files must stay in use until they are
// repaired.
func TestBrokenFilesLeaveTheOldOnesInUse(t *testing.T) {
	w := newWorld(t)
	old := w.serial()
	next := w.ca.Node(t, host)
	broken := []struct {
		wantInLog string
		write     func()
	}{
		{"node.crt", func() { tlstest.Replace(t, w.paths.Cert, []byte("nonsense")) }},
		{"does not belong", func() { tlstest.Replace(t, w.paths.Cert, next.Cert) }},
		{"no such file", func() { remove(t, w.paths.Cert) }},
		{"valid for n9.example", func() { w.paths.Write(t, w.ca.Node(t, "n9.example"), w.ca) }},
		{"expired", func() { w.paths.Write(t, issueNodeCert(t, w.ca, tlstest.MakeExpired), w.ca) }},
		{"not signed", func() { w.paths.Write(t, next, tlstest.NewCA(t, "other")) }},
	}
	for i, b := range broken {
		b.write()
		for range 5 {
			w.advance(checkInterval)
			if w.serial().Cmp(old) != 0 {
				t.Fatalf("%s: the old certificate is not in use any more", b.wantInLog)
			}
		}
		if lines := w.log.lines("are invalid"); len(lines) != i+1 || !strings.Contains(lines[i], b.wantInLog) {
			t.Fatalf("%s: logged %q, want one new line about this problem", b.wantInLog, lines)
		}
	}
	w.paths.Write(t, next, w.ca)
	w.advance(checkInterval)
	if w.serial().Cmp(next.Serial(t)) != 0 {
		t.Error("the repaired files are not in use")
	}
	if lines := w.log.lines("now using new TLS files"); len(lines) != 1 {
		t.Errorf("logged %q, want one line about the new files", lines)
	}
}

// A certificate that is not valid yet must be used once it becomes valid, although the file
// does not change again.
func TestCertificateOfTheFuture(t *testing.T) {
	w := newWorld(t)
	next := issueNodeCert(t, w.ca, tlstest.MakeNotYetValid)
	w.paths.Write(t, next, w.ca)
	w.advance(checkInterval)
	if w.serial().Cmp(next.Serial(t)) == 0 {
		t.Fatal("the certificate is in use before it is valid")
	}
	w.advance(2 * time.Minute)
	if w.serial().Cmp(next.Serial(t)) != 0 {
		t.Error("the certificate is not in use although it is valid")
	}
}

// The expiry of a certificate must be logged once for each stage.
func TestExpiryIsAnnounced(t *testing.T) {
	w := newWorld(t)
	if remaining := w.Expires().Sub(w.currentTime()); remaining <= 0 || remaining > tlstest.Validity {
		t.Errorf("%s of life left, of %s", remaining, tlstest.Validity)
	}
	warnRepeatedly := func() {
		for range 3 {
			w.warn(w.latest())
		}
	}
	warnRepeatedly()
	if lines := w.log.lines("expire"); len(lines) != 0 {
		t.Errorf("with half of the certificate's lifetime left: logged %q, want nothing", lines)
	}
	w.advance(tlstest.Validity - 5*time.Minute)
	warnRepeatedly()
	if lines := w.log.lines("expires soon"); len(lines) != 1 {
		t.Errorf("five minutes before the expiry: logged %q, want one warning", lines)
	}
	w.advance(10 * time.Minute)
	warnRepeatedly()
	if lines := w.log.lines("has expired"); len(lines) != 1 {
		t.Errorf("after the expiry: logged %q, want one error", lines)
	}
}

// Watch must check the files by itself, and end with its context.
func TestWatchChecksTheFilesUntilItsContextEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.now = time.Now // This is the bubble's virtual time.
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go w.Watch(ctx, Cluster{})
		synctest.Wait()
		next := w.ca.Node(t, host)
		w.paths.Write(t, next, w.ca)
		time.Sleep(watchInterval)
		synctest.Wait()
		if w.current.Load().leaf.SerialNumber.Cmp(next.Serial(t)) != 0 {
			t.Error("Watch has not loaded the new files")
		}
	})
}

// Failures must be logged at most once in each failuresInterval, with their count.
func TestFailuresAreLoggedSparingly(t *testing.T) {
	w := newWorld(t)
	for range 100 {
		w.incomingFailures.record("refused", "addr", fmt.Errorf("flood"))
	}
	w.advance(failuresInterval)
	w.incomingFailures.record("refused", "addr", fmt.Errorf("flood"))
	lines := w.log.lines("flood")
	if len(lines) != 2 || !strings.Contains(lines[1], "not_logged_before=99") {
		t.Errorf("logged %q, want two lines, of which the second counts 99 suppressed ones", lines)
	}
}

func TestServerConfigIsTLS13Only(t *testing.T) {
	w := newWorld(t)
	for _, clients := range []ClientCertificates{ClientCertNotRequired, ClientCertRequired} {
		config := w.ServerConfig(clients)
		inner, err := config.GetConfigForClient(new(tls.ClientHelloInfo))
		if err != nil {
			t.Fatal(err)
		}
		for _, c := range []*tls.Config{config, inner} {
			if c.MinVersion != tls.VersionTLS13 || !c.SessionTicketsDisabled {
				t.Errorf("%v: version %x, tickets disabled %v", clients, c.MinVersion, c.SessionTicketsDisabled)
			}
		}
	}
}
