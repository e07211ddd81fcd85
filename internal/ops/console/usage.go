package console

import (
	"net/http"
	"slices"

	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/usage"
)

// usageRows is how many prefixes and keys the page lists.
const usageRows = 10

// usageView is a report on usage as the page shows it. Its names are printable.
type usageView struct {
	usage.Report
	// HasNames is false if the visitor may not see names. The report then has only databases.
	HasNames bool     `json:"has_names"`
	Summary  []string `json:"summary"`
	Warnings []string `json:"warnings"`
	// ShardBytes is indexed by shard, and is -1 for a shard that is missing.
	ShardBytes []int64 `json:"shard_bytes"`
}

// serveUsage takes a sample of the keys.
func (c *Console) serveUsage(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w)
	// Other sites cannot read the response, but they could keep the cluster busy. Browsers do not let them set a header.
	if r.Header.Get("X-Flotilla-Page") == "" {
		http.Error(w, "only the page itself may ask for usage", http.StatusForbidden)
		return
	}
	measured, hasNames, err := c.options.Usage(r, &flotillav1.GetUsageRequest{Limit: usageRows, Shards: true})
	if err != nil {
		http.Error(w, status.Convert(err).Message(), http.StatusServiceUnavailable)
		return
	}
	writeJSON(w, toUsageView(measured, hasNames))
}

func toUsageView(measured *flotillav1.UsageReport, hasNames bool) usageView {
	v := usageView{Report: usage.ToReport(measured), HasNames: hasNames, ShardBytes: measured.ShardBytes}
	v.Summary = v.Report.Summary()
	v.Warnings = report.ConvertAll(v.Missing, usage.Gap.String)
	if !hasNames {
		v.Prefixes, v.Largest = []usage.Prefix{}, []usage.Key{}
		v.Databases = slices.DeleteFunc(v.Databases, func(d usage.Database) bool { return d.Etcd != "" })
	}
	for i := range v.Prefixes {
		v.Prefixes[i].Prefix = usage.ShownName(v.Prefixes[i].Prefix)
	}
	for i := range v.Largest {
		v.Largest[i].Key = usage.ShownName(v.Largest[i].Key)
	}
	return v
}
