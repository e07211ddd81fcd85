package tlsfiles

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// Intervals at which the files are checked for changes.
const (
	// checkInterval is the minimum time between checks that handshakes trigger.
	checkInterval = time.Second
	// watchInterval is the time between checks by Watch.
	watchInterval = 10 * time.Second
)

// Paths are the paths of the files. Give all three or none.
type Paths struct {
	// CA contains one or more certificates to trust, and any revocation lists.
	CA string
	// Cert contains the process's certificate, followed by any intermediates.
	Cert string
	// Key contains the certificate's private key.
	Key string
}

// Given reports whether any path is set, that is, whether to use TLS.
func (p Paths) Given() bool { return p != Paths{} }

// Check returns an error if only some of the paths are set.
func (p Paths) Check() error {
	if p.Given() && (p.CA == "" || p.Cert == "" || p.Key == "") {
		return errors.New("TLS needs --tls-ca, --tls-cert and --tls-key: give all three or none")
	}
	return nil
}

// withFlags returns the paths with their flags.
func (p Paths) withFlags() [3]struct{ flag, path string } {
	return [3]struct{ flag, path string }{{"--tls-ca", p.CA}, {"--tls-cert", p.Cert}, {"--tls-key", p.Key}}
}

// Options for Load. Paths is required.
type Options struct {
	Paths Paths
	// Host is the host at which others reach this process. The certificate has to name it. Empty
	// for a process that only calls others.
	Host string
	// Logger may be nil, which disables logging.
	Logger *slog.Logger
}

// Files provides TLS from the three files, and follows their changes. It is safe for concurrent
// use.
type Files struct {
	options Options
	logger  *slog.Logger
	now     func() time.Time
	// outgoingFailures logs failed outgoing handshakes.
	outgoingFailures failureLog
	// incomingFailures logs failed incoming handshakes.
	incomingFailures failureLog

	peers   peerList
	current atomic.Pointer[fileSet]
	// tested is the last set with which handshakes with all live nodes have succeeded.
	tested atomic.Pointer[fileSet]
	// names is the result of Names. It changes only while mu is held.
	names atomic.Pointer[[]string]
	// checkedAt is when the files were last checked, in Unix nanoseconds.
	checkedAt atomic.Int64

	// mu is held while the files are checked. It guards the following fields.
	mu        sync.Mutex
	fileInfos [3]os.FileInfo
	// loadError says why the files on disk are invalid. It is empty if they are in use.
	loadError   string
	lastWarning warning
	// wantedName is set while the files on disk wait for Watch to register their common name.
	wantedName *string
}

// Load reads and checks the files.
func Load(options Options) (*Files, error) {
	return load(options, time.Now)
}

func load(options Options, now func() time.Time) (*Files, error) {
	if err := options.Paths.Check(); err != nil {
		return nil, err
	}
	if !options.Paths.Given() {
		return nil, errors.New("no TLS files are given")
	}
	f := &Files{options: options, logger: options.Logger, now: now}
	f.logger = cmp.Or(f.logger, slog.New(slog.DiscardHandler))
	f.outgoingFailures.logger = f.logger
	f.outgoingFailures.now = now
	f.incomingFailures.logger = f.logger
	f.incomingFailures.now = now
	f.fileInfos = statFiles(options.Paths)
	s, err := readSet(options, now())
	if err != nil {
		return nil, err
	}
	f.peers.setRevocations(&s.revoked)
	f.current.Store(s)
	f.tested.Store(s)
	f.names.Store(&[]string{s.leaf.Subject.CommonName})
	f.checkedAt.Store(now().UnixNano())
	return f, nil
}

// latest returns the set to use. If checkInterval has passed since the last check, it first checks
// the files, unless another goroutine is already doing so.
func (f *Files) latest() *fileSet {
	now := f.now()
	sinceCheck := time.Duration(now.UnixNano() - f.checkedAt.Load())
	// sinceCheck is negative if the clock was set back.
	if (sinceCheck >= checkInterval || sinceCheck < 0) && f.mu.TryLock() {
		hasChanged := f.reload(now)
		f.mu.Unlock()
		if hasChanged {
			f.closeRevoked()
		}
	}
	return f.current.Load()
}

func (f *Files) closeRevoked() {
	if closed := f.peers.closeRevoked(); closed > 0 {
		f.logger.Warn("closed connections whose certificates are revoked", "connections", closed)
	}
}

// reload switches to the files on disk if they have changed and are valid. The caller must hold f.mu.
func (f *Files) reload(now time.Time) (hasChanged bool) {
	// The file information must be taken before the files are read: a file that changes in between is then
	// read again next time.
	fileInfos := statFiles(f.options.Paths)
	if f.loadError == "" && f.wantedName == nil && sameFileInfos(fileInfos, f.fileInfos) {
		f.checkedAt.Store(now.UnixNano())
		return false
	}
	f.fileInfos, f.wantedName = fileInfos, nil
	s, err := readSet(f.options, now)
	f.checkedAt.Store(now.UnixNano())
	if err != nil {
		f.setLoadError(err)
		return false
	}
	if !f.mayUseName(s.leaf.Subject.CommonName) {
		return false
	}
	f.peers.setRevocations(&s.revoked)
	previous := f.current.Swap(s)
	if f.loadError != "" || !previous.equal(s) {
		f.logger.Info("now using new TLS files", "serial", s.leaf.SerialNumber.Text(16), "not_after", s.expires.UTC().Format(time.RFC3339),
			"revoked_certificates", s.revoked.count)
	}
	f.loadError = ""
	return !previous.equal(s)
}

// setLoadError records why the files on disk are not in use, and logs a new reason. The caller must hold f.mu.
func (f *Files) setLoadError(err error) {
	if f.loadError != err.Error() {
		f.loadError = err.Error()
		f.logger.Error("the new TLS files are invalid, the previous ones stay in use: correct the files", "error", err)
	}
}

// statFiles returns the file information of the files; nil for a file that does not exist.
func statFiles(paths Paths) (fileInfos [3]os.FileInfo) {
	for i, file := range paths.withFlags() {
		if info, err := os.Stat(file.path); err == nil {
			fileInfos[i] = info
		}
	}
	return fileInfos
}

func sameFileInfos(a, b [3]os.FileInfo) bool {
	for i := range a {
		switch {
		case a[i] == nil && b[i] == nil:
		case a[i] == nil || b[i] == nil:
			return false
		case !os.SameFile(a[i], b[i]) || !a[i].ModTime().Equal(b[i].ModTime()) || a[i].Size() != b[i].Size():
			return false
		}
	}
	return true
}

// Expires returns when the certificate expires, or a CA that it depends on, whichever is first.
func (f *Files) Expires() time.Time { return f.latest().expires }

// InvalidReason returns why the files on the disk are not in use, or "". Load would fail for the same reason.
func (f *Files) InvalidReason() string {
	f.latest()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.loadError
}

// Revoked returns the number of revoked certificates, and a digest that identifies them. Both are 0 if there are none.
func (f *Files) Revoked() (count int, digest uint64) {
	s := f.latest()
	return s.revoked.count, s.revoked.digest
}

// ListWarning says why revocations may be missing from the lists in use, or returns "".
func (f *Files) ListWarning() string { return f.latest().listWarning(f.now()) }

// Test calls the function succeeds if new files have come into use since it last returned true. That function reports
// whether handshakes with all live nodes succeed.
func (f *Files) Test(succeeds func() bool) {
	if s := f.current.Load(); s != f.tested.Load() && succeeds() {
		f.tested.Store(s)
	}
}

// Watch checks the files regularly until ctx is done, and logs a warning before they expire. It closes the connections
// that are no longer trusted. It registers the name of a new certificate with the cluster.
func (f *Files) Watch(ctx context.Context, cluster Cluster) {
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	for {
		f.latest()
		f.registerWantedName(ctx, cluster)
		s := f.current.Load()
		f.warn(s)
		if closed := f.peers.closeUntrusted(s, f.now(), cluster.IsNode, s == f.tested.Load()); closed > 0 {
			f.logger.Warn("closed connections whose certificates have expired, or whose CA is no longer trusted", "connections", closed)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// warning identifies the last warnings about the expiry and about the revocation lists.
type warning struct {
	files *fileSet
	stage lifeStage
	lists string
}

// lifeStage tells how soon a certificate expires.
type lifeStage uint8

const (
	stageFresh lifeStage = iota
	// stageSoon means that less than a tenth of the certificate's lifetime is left.
	stageSoon
	stageExpired
)

// warn logs, once for each stage, that the certificate expires. It also logs each warning about the lists once.
func (f *Files) warn(s *fileSet) {
	stage, lists := s.stage(f.now()), s.listWarning(f.now())
	f.mu.Lock()
	last := f.lastWarning
	f.lastWarning = warning{s, stage, lists}
	f.mu.Unlock()
	if lists != "" && lists != last.lists {
		f.logger.Warn("revocations may be missing", "problem", lists)
	}
	expires := s.expires.UTC().Format(time.RFC3339)
	switch {
	case last.files == s && last.stage == stage:
	case stage == stageSoon:
		f.logger.Warn("the TLS certificate or its CA expires soon: replace the files, no restart is needed", "not_after", expires)
	case stage == stageExpired:
		f.logger.Error("the TLS certificate or its CA has expired, new connections fail: replace the files, no restart is needed", "not_after", expires)
	}
}

// ClientCertificates says whether clients of a server must show a certificate.
type ClientCertificates bool

// Which clients a server accepts.
const (
	ClientCertNotRequired ClientCertificates = false
	// ClientCertRequired accepts only clients with a certificate signed by a trusted CA.
	ClientCertRequired ClientCertificates = true
)

// OptionalClientCertConfig is like ServerConfig, but client certificates are optional and verified if present. protocols lists the
// ALPN protocols in order of preference.
func (f *Files) OptionalClientCertConfig(protocols []string) *tls.Config {
	c := f.ServerConfig(ClientCertRequired)
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		config := f.mutualConfig(hello.Conn, peerClient)
		config.ClientAuth = tls.VerifyClientCertIfGiven
		config.NextProtos = protocols
		return config, nil
	}
	return c
}

// ClientConfig returns the TLS configuration for a client other than gRPC's. It keeps the present certificate and CAs.
func (f *Files) ClientConfig() *tls.Config { return f.mutualConfig(nil, peerServer) }

// mutualConfig returns a new configuration that requires certificates from both ends, and refuses revoked ones. It is for
// one handshake on raw, which is closed if the peer loses its trust later. If raw is nil, it is for any number.
func (f *Files) mutualConfig(raw net.Conn, kind peerKind) *tls.Config {
	s := f.latest()
	config := s.mutual.Clone()
	// A tls.Conn keeps its configuration, and so keeps p in the list of peers.
	p := &peer{kind: kind, ownName: s.leaf.Subject.CommonName, conn: raw, verifiedBy: s}
	config.VerifyConnection = func(state tls.ConnectionState) error {
		return f.peers.admit(p, state.VerifiedChains)
	}
	return config
}

// ServerConfig returns the TLS configuration for a server other than gRPC's.
func (f *Files) ServerConfig(clients ClientCertificates) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			if clients == ClientCertRequired {
				return f.mutualConfig(hello.Conn, peerClient), nil
			}
			return f.latest().serverOnly, nil
		},
	}
}
