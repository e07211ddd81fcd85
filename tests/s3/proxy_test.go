package s3

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"testing"
	"time"
)

// fault is what the proxy does to a request.
type fault int

const (
	noFault fault = iota
	// faultDelay delays the response.
	faultDelay
	// faultThrottle responds with 503 SlowDown.
	faultThrottle
	// faultServerError responds with 500 InternalError.
	faultServerError
	// faultDisconnect breaks the connection before the server gets the request.
	faultDisconnect
	// faultLoseResponse lets the server handle the request, but drops the response.
	faultLoseResponse
	// faultTruncate sends only half of the response.
	faultTruncate
	// faultKinds is the number of values above. Only those occur at random.
	faultKinds
	// faultForbid responds with 403 AccessDenied.
	faultForbid
)

// proxy injects faults between a client and a server.
type proxy struct {
	*httptest.Server
	bucket string
	// upstream connects to the server, whatever address a request has.
	upstream *http.Transport

	// mu guards the fields below.
	mu     sync.Mutex
	random *rand.Rand
	// randomFaults counts the random faults so far.
	randomFaults int
	// faultPercent is the share of requests that get a random fault.
	faultPercent int
	// decide, if not nil, chooses the fault for each request. It overrides faultPercent.
	decide          func(*http.Request) fault
	requestsByFault [faultKinds]int
	// continuedListings counts the requests that continue a listing.
	continuedListings int
}

func newProxy(t *testing.T, dial dialer) *proxy {
	p := &proxy{upstream: &http.Transport{DialContext: dial}, random: rand.New(rand.NewPCG(1, 2))}
	p.Server = httptest.NewServer(p)
	t.Cleanup(func() {
		p.Close()
		p.upstream.CloseIdleConnections()
	})
	return p
}

// set calls change with p.mu held.
func (p *proxy) set(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
}

// chooseFault decides what happens to a request.
func (p *proxy) chooseFault(r *http.Request) fault {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.URL.Query().Get("start-after") != "" || r.URL.Query().Get("continuation-token") != "" {
		p.continuedListings++
	}
	if p.decide != nil {
		return p.decide(r)
	}
	chosen := noFault
	if p.random.IntN(100) < p.faultPercent {
		p.randomFaults++
		chosen = 1 + fault(p.randomFaults)%(faultKinds-1) // each kind in turn
	}
	p.requestsByFault[chosen]++
	return chosen
}

func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	injectedFault := p.chooseFault(r)
	switch injectedFault {
	case faultForbid:
		writeError(w, http.StatusForbidden, "AccessDenied")
		return
	case faultDelay:
		time.Sleep(300 * time.Millisecond)
	case faultThrottle:
		writeError(w, http.StatusServiceUnavailable, "SlowDown")
		return
	case faultServerError:
		writeError(w, http.StatusInternalServerError, "InternalError")
		return
	case faultDisconnect:
		panic(http.ErrAbortHandler) // breaks the connection
	}
	p.forward(w, r, body, injectedFault)
}

func (p *proxy) forward(w http.ResponseWriter, r *http.Request, body []byte, injectedFault fault) {
	out := r.Clone(r.Context())
	out.URL = &url.URL{Scheme: "http", Host: "server", Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery}
	out.RequestURI, out.Body, out.ContentLength = "", io.NopCloser(bytes.NewReader(body)), int64(len(body))
	response, err := p.upstream.RoundTrip(out) // keep the Host header, which the client has signed
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	if err != nil || injectedFault == faultLoseResponse {
		panic(http.ErrAbortHandler)
	}
	for name, values := range response.Header {
		w.Header()[name] = values
	}
	w.WriteHeader(response.StatusCode)
	if injectedFault == faultTruncate {
		_, _ = w.Write(data[:len(data)/2])
		panic(http.ErrAbortHandler)
	}
	_, _ = w.Write(data)
}

func writeError(w http.ResponseWriter, status int, code string) {
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, `<?xml version="1.0" encoding="UTF-8"?><Error><Code>`+code+`</Code><Message>as planned</Message></Error>`)
}
