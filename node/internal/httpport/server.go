package httpport

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/console"
)

// Limits of the HTTP port.
const (
	httpHeaderTimeout = 5 * time.Second
	httpIdleTimeout   = 2 * time.Minute // This is longer than the interval between two scrapes.
	httpHeaderBytes   = 16 << 10
	httpStopTimeout   = 2 * time.Second
)

// Server serves /metrics, /healthz, /readyz, /servingz, the page of the cluster and, if enabled, /debug/pprof.
type Server struct {
	pages  *console.Console
	server *http.Server
	// done is closed when the server's goroutine has ended.
	done chan struct{}
}

// Readiness is the part of readiness.Tracker that the HTTP port uses.
type Readiness interface {
	// WaitingFor lists what the node still waits for. It is empty if the node is ready.
	WaitingFor() []string
	// WaitingBesidesQuorums is like WaitingFor, but ignores the groups that no node can
	// lead.
	WaitingBesidesQuorums(context.Context) []string
}

// Options say what an HTTP port serves, besides metrics and health checks.
type Options struct {
	Pages *console.Console
	// Protect requires a password. It wraps everything except metrics and health checks.
	Protect func(http.Handler) http.Handler
	Pprof   bool
	// CheckOpen returns an error unless the cluster takes writes from clients.
	CheckOpen func(context.Context) error
}

// Serve begins to serve the port, in a goroutine that the method Stop ends.
func Serve(listener net.Listener, metrics http.Handler, ready Readiness, o Options, logger *slog.Logger) *Server {
	public := http.NewServeMux()
	public.Handle("GET /metrics", metrics)
	healthz := func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") }
	readyz := func(w http.ResponseWriter, r *http.Request) { respondReady(w, r, ready) }
	servingz := func(w http.ResponseWriter, r *http.Request) { respondServing(w, r, ready, o.CheckOpen) }
	public.HandleFunc("GET /healthz", healthz) // GET also matches HEAD.
	public.HandleFunc("GET /readyz", readyz)
	public.HandleFunc("GET /servingz", servingz)
	// HAProxy's health check uses the method OPTIONS, and the path / unless another is
	// configured.
	public.HandleFunc("OPTIONS /healthz", healthz)
	public.HandleFunc("OPTIONS /readyz", readyz)
	public.HandleFunc("OPTIONS /servingz", servingz)
	public.HandleFunc("OPTIONS /{$}", readyz)
	protected := http.NewServeMux()
	public.Handle("/", o.Protect(protected))
	protected.HandleFunc("GET /{$}", o.Pages.ServePage)
	o.Pages.AddTo(protected)
	if o.Pprof {
		protected.HandleFunc("GET /debug/pprof/", pprof.Index) // Omit cmdline, because it may contain a password.
		protected.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
		protected.HandleFunc("GET /debug/pprof/symbol", pprof.Symbol)
		protected.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	}
	s := &Server{
		pages: o.Pages,
		server: &http.Server{
			Handler:           public,
			ReadHeaderTimeout: httpHeaderTimeout,
			IdleTimeout:       httpIdleTimeout,
			MaxHeaderBytes:    httpHeaderBytes,
			ErrorLog:          slog.NewLogLogger(logger.Handler(), slog.LevelDebug),
		},
		done: make(chan struct{}),
	}
	go func() {
		defer close(s.done)
		if err := s.server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			logger.Error("the HTTP port failed, metrics and health checks are unavailable: restart the node", "error", err)
		}
	}()
	return s
}

// respondReady reports whether the node is ready. With ?exclude=quorum, groups that no node
// can lead do not count.
func respondReady(w http.ResponseWriter, r *http.Request, ready Readiness) {
	var waiting []string
	switch exclude := r.URL.Query().Get("exclude"); exclude {
	case "":
		waiting = ready.WaitingFor()
	case "quorum":
		waiting = ready.WaitingBesidesQuorums(r.Context())
	default:
		http.Error(w, fmt.Sprintf("exclude=%.40q: want quorum", exclude), http.StatusBadRequest)
		return
	}
	if len(waiting) == 0 {
		fmt.Fprintln(w, "ready")
		return
	}
	w.WriteHeader(http.StatusServiceUnavailable)
	fmt.Fprintf(w, "waiting for %s\n", strings.Join(waiting, "\nwaiting for "))
}

// respondServing is like respondReady, but also fails while the cluster is closed to clients. A load balancer in front
// of a primary and its standby needs that. A pod's probe must not use it, because operators and archives have to reach
// a closed cluster.
func respondServing(w http.ResponseWriter, r *http.Request, ready Readiness, checkOpen func(context.Context) error) {
	if err := checkOpen(r.Context()); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	respondReady(w, r, ready)
}

// ServePage writes the web page that a browser shows at the port.
func (s *Server) ServePage(w http.ResponseWriter, r *http.Request) { s.pages.ServePage(w, r) }

// Stop closes the port. Requests in progress may take httpStopTimeout, and are then cut off.
func (s *Server) Stop() {
	s.pages.Close()
	ctx, cancel := context.WithTimeout(context.Background(), httpStopTimeout)
	defer cancel()
	if err := s.server.Shutdown(ctx); err != nil {
		s.server.Close()
	}
	<-s.done
}
