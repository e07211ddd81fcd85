package console

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestUsageHasNamesOnlyForThoseWhoMaySeeThem(t *testing.T) {
	for _, test := range []struct {
		hasNames bool
		site     string
		// names is how many of the three names the response has.
		code, names, samples int
	}{
		{true, "same-origin", http.StatusOK, 3, 1},
		{false, "", http.StatusOK, 0, 1},
		{true, "cross-site", http.StatusForbidden, 0, 0},
	} {
		samples := 0
		c := &Console{options: Options{Usage: func(*http.Request, *flotillav1.GetUsageRequest) (*flotillav1.UsageReport, bool, error) {
			samples++
			return &flotillav1.UsageReport{
				Databases: []*flotillav1.UsageRow{{Database: 3}, {Etcd: "secret"}},
				Prefixes:  []*flotillav1.UsageRow{{Prefix: []byte("secret\u202e:")}},
				Largest:   []*flotillav1.LargeKey{{Key: []byte("secret\u202e")}},
			}, test.hasNames, nil
		}}}
		request, response := httptest.NewRequest("GET", "/console/usage", nil), httptest.NewRecorder()
		if test.site != "cross-site" {
			request.Header.Set("X-Flotilla-Page", "1")
		}
		c.serveUsage(response, request)
		body := response.Body.String()
		hasDatabase := strings.Contains(body, `"database":3`)
		if response.Code != test.code || strings.Count(body, "secret") != test.names || samples != test.samples || hasDatabase != (samples > 0) || strings.Contains(body, "\u202e") {
			t.Errorf("%+v: got the status %d after %d samples, and %s", test, response.Code, samples, body)
		}
	}
}
