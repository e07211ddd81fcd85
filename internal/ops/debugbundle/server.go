package debugbundle

import (
	"bytes"
	"context"
	"encoding/json"
	"runtime/pprof"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// These are the files that a Server provides.
const (
	fileLog        = "log.txt"
	fileOptions    = "options.json"
	fileMetrics    = "metrics.txt"
	fileGoroutines = "goroutines.txt"
	fileHeap       = "heap.pprof"
	fileCPU        = "cpu.pprof"
	fileEvents     = "events.json"
	fileSettings   = "settings.json"
)

var fileNames = [...]string{fileLog, fileGoroutines, fileHeap, fileOptions, fileEvents, fileSettings, fileCPU, fileMetrics}

// CPUMax is the longest time that a CPU profile may sample.
const CPUMax = time.Minute

// Sources are the parts of a node that a Server reads.
type Sources struct {
	Log     *Log
	Metrics prometheus.Gatherer
	// Options describes how the node was started. It is encoded as it is, so it must have no secrets.
	Options map[string]any
	// Map returns the shard map without waiting, or nil if there is none.
	Map func() *flotillav1.ShardMap
	// ConfigRecords returns the events and settings in this node's replica of the config group, and the index that the
	// replica has applied. The index is 0 if the node has no such replica.
	ConfigRecords func() (*flotillav1.ListEventsResponse, *flotillav1.ClusterSettings, uint64)
}

// Server is the Diagnostics service of a node.
type Server struct {
	flotillav1.UnimplementedDiagnosticsServer
	sources Sources
	// semaphores has a semaphore for each file name, so that only one call at a time makes that file. Other calls wait.
	semaphores map[string]chan struct{}
}

// NewServer returns the service of a node.
func NewServer(sources Sources) *Server {
	s := &Server{sources: sources, semaphores: make(map[string]chan struct{})}
	for _, name := range fileNames {
		s.semaphores[name] = make(chan struct{}, 1)
	}
	return s
}

// GetDiagnostic implements flotillav1.DiagnosticsServer.
func (s *Server) GetDiagnostic(ctx context.Context, q *flotillav1.GetDiagnosticRequest) (*flotillav1.Diagnostic, error) {
	semaphore, ok := s.semaphores[q.GetName()]
	if !ok {
		return nil, status.Errorf(codes.NotFound, "there is no file %.40q", q.GetName())
	}
	select {
	case semaphore <- struct{}{}:
		defer func() { <-semaphore }()
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	var content []byte
	var err error
	switch r := newRedactor(s.sources.Map()); q.Name {
	case fileEvents, fileSettings:
		return s.configFile(r, q.Name)
	case fileLog:
		content = s.sources.Log.text(r)
	case fileOptions:
		content, err = json.MarshalIndent(s.sources.Options, "", "  ")
	case fileMetrics:
		content, err = s.metrics()
	case fileGoroutines:
		content, err = profile("goroutine", 1) // Format 2 would show the arguments of calls.
	case fileHeap:
		content, err = profile("heap", 0)
	case fileCPU:
		content, err = cpuProfile(ctx, time.Duration(q.CpuMs)*time.Millisecond)
	}
	return &flotillav1.Diagnostic{Content: content}, err
}

func (s *Server) configFile(r redactor, name string) (*flotillav1.Diagnostic, error) {
	events, settings, applied := s.sources.ConfigRecords()
	if applied == 0 {
		return nil, status.Error(codes.NotFound, "this node has no replica of the config group")
	}
	var m proto.Message = events
	if name == fileSettings {
		m = settings
	}
	content, err := r.json(m)
	return &flotillav1.Diagnostic{Content: content, Applied: applied}, err
}

func (s *Server) metrics() ([]byte, error) {
	families, err := s.sources.Metrics.Gather()
	if len(families) == 0 { // If there are families, only some collectors have failed, and the error is ignored.
		return nil, err
	}
	var text bytes.Buffer
	for _, family := range families {
		if _, err := expfmt.MetricFamilyToText(&text, family); err != nil {
			return nil, err
		}
	}
	return []byte(withoutCredentials(text.String())), nil
}

func profile(name string, format int) ([]byte, error) {
	var out bytes.Buffer
	err := pprof.Lookup(name).WriteTo(&out, format)
	return out.Bytes(), err
}

func cpuProfile(ctx context.Context, d time.Duration) ([]byte, error) {
	if d > CPUMax {
		return nil, status.Errorf(codes.InvalidArgument, "a CPU profile of %v: want at most %v", d, CPUMax)
	}
	var out bytes.Buffer
	if err := pprof.StartCPUProfile(&out); err != nil {
		return nil, status.Error(codes.FailedPrecondition, "its process is already being profiled")
	}
	err := tick.Sleep(ctx, d)
	pprof.StopCPUProfile()
	return out.Bytes(), status.FromContextError(err).Err()
}
