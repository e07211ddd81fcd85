package tlsfiles

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// Times of following the files.
const (
	lookInterval  = time.Second      // shortest time between two checks by handshakes
	watchInterval = 10 * time.Second // between two checks by Watch
)

// Paths are the paths of the files. Give all three or none.
type Paths struct {
	CA   string // one or more certificates to trust
	Cert string // the process's certificate, followed by the intermediates that signed it
	Key  string // the private key of the certificate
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

// each returns the paths with their flags.
func (p Paths) each() [3]struct{ flag, path string } {
	return [3]struct{ flag, path string }{{"--tls-ca", p.CA}, {"--tls-cert", p.Cert}, {"--tls-key", p.Key}}
}

// Options for Load. Paths is required.
type Options struct {
	Paths Paths
	// Host is the host at which others reach this process. The certificate has to name it. Empty
	// for a process that only calls others.
	Host   string
	Logger *slog.Logger // nil: no log
}

// Files provides TLS from the three files, and follows their changes. It is safe for concurrent
// use.
type Files struct {
	options Options
	logger  *slog.Logger
	now     func() time.Time
	calls   failures // of handshakes that this process has begun
	callers failures // of handshakes that others have begun

	current atomic.Pointer[set]
	changes atomic.Uint64
	looked  atomic.Int64 // when the files were last checked, unix nanoseconds

	mu        sync.Mutex // held while the files are checked; guards what follows
	stamps    [3]os.FileInfo
	complaint string // why the files are invalid now; "": they are in use
	warned    warning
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
	f.calls.logger, f.calls.now = f.logger, now
	f.callers.logger, f.callers.now = f.logger, now
	f.stamps = stampsOf(options.Paths)
	s, err := readSet(options, now())
	if err != nil {
		return nil, err
	}
	f.current.Store(s)
	f.looked.Store(now().UnixNano())
	return f, nil
}

// latest returns the set to use. If lookInterval has passed since the last check, it first checks
// the files, unless another goroutine is already doing so.
func (f *Files) latest() *set {
	now := f.now()
	since := time.Duration(now.UnixNano() - f.looked.Load())
	if (since >= lookInterval || since < 0) && f.mu.TryLock() { // < 0: the clock was set back
		f.look(now)
		f.mu.Unlock()
	}
	return f.current.Load()
}

// look uses the files if they have changed and are valid. The caller holds mu.
func (f *Files) look(now time.Time) {
	// The stamps must be taken before the files are read: a file that changes in between is then
	// read again next time.
	stamps := stampsOf(f.options.Paths)
	if f.complaint == "" && sameStamps(stamps, f.stamps) {
		f.looked.Store(now.UnixNano())
		return
	}
	f.stamps = stamps
	s, err := readSet(f.options, now)
	f.looked.Store(now.UnixNano())
	if err != nil {
		if f.complaint != err.Error() {
			f.complaint = err.Error()
			f.logger.Error("the new TLS files are invalid, the previous ones stay in use: correct the files", "error", err)
		}
		return
	}
	before := f.current.Swap(s)
	if f.complaint != "" || !before.says(s) {
		f.changes.Add(1)
		f.logger.Info("now using new TLS files", "serial", s.leaf.SerialNumber.Text(16), "not_after", s.expires.UTC().Format(time.RFC3339))
	}
	f.complaint = ""
}

// stampsOf returns the file information of the files; nil for a file that does not exist.
func stampsOf(paths Paths) (stamps [3]os.FileInfo) {
	for i, file := range paths.each() {
		if info, err := os.Stat(file.path); err == nil {
			stamps[i] = info
		}
	}
	return stamps
}

func sameStamps(a, b [3]os.FileInfo) bool {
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

// Changes returns how often new files have come into use.
func (f *Files) Changes() uint64 { return f.changes.Load() }

// Watch checks the files regularly until ctx is done, and logs a warning before they expire.
func (f *Files) Watch(ctx context.Context) {
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	for {
		f.warn(f.latest())
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// warning identifies the last warning about the expiry.
type warning struct {
	about *set
	stage lifeStage
}

// lifeStage tells how soon a certificate expires.
type lifeStage uint8

const (
	stageFresh lifeStage = iota
	stageSoon            // less than a tenth of its life is left
	stageExpired
)

// warn logs, once for each stage, that the certificate expires.
func (f *Files) warn(s *set) {
	stage := s.stage(f.now())
	f.mu.Lock()
	known := f.warned == warning{s, stage}
	f.warned = warning{s, stage}
	f.mu.Unlock()
	expires := s.expires.UTC().Format(time.RFC3339)
	switch {
	case known:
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
	Anybody   ClientCertificates = false
	Certified ClientCertificates = true // only those with a certificate that a CA of the CA file has signed
)

// AskingConfig is ServerConfig for a server that checks the certificates of those clients that show one. It offers protocols in the
// order in which it prefers them.
func (f *Files) AskingConfig(protocols []string) *tls.Config {
	c := f.ServerConfig(Certified)
	c.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		asking := f.latest().mutual.Clone()
		asking.ClientAuth, asking.NextProtos = tls.VerifyClientCertIfGiven, protocols
		return asking, nil
	}
	return c
}

// ServerConfig returns the TLS configuration for a server other than gRPC's.
func (f *Files) ServerConfig(who ClientCertificates) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			if who == Certified {
				return f.latest().mutual, nil
			}
			return f.latest().open, nil
		},
	}
}
