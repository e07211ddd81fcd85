package inspectcmd

import (
	"cmp"
	"fmt"
	"io"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

type TopJSON struct {
	IntervalMs int64 `json:"interval_ms"`
	// Nodes begins with the node that has the least free memory.
	Nodes   []topNodeJSON   `json:"nodes"`
	Users   []topUserJSON   `json:"users"`
	Clients []topClientJSON `json:"clients"`
	// Errors names the nodes that were not observed.
	Errors []string `json:"errors"`
}

type topNodeJSON struct {
	Name             string `json:"name"`
	MemoryLimitBytes int64  `json:"memory_limit_bytes"`
	MemoryUsedBytes  int64  `json:"memory_used_bytes"`
	MemoryFreeBytes  int64  `json:"memory_free_bytes"`
	topFigures
}

type topUserJSON struct {
	User string `json:"user"`
	topFigures
}

type topClientJSON struct {
	Host string `json:"host"`
	Port string `json:"port"`
	User string `json:"user"`
	Name string `json:"name"`
	// Login is the user of an etcd client, for which User is the virtual etcd.
	Login string `json:"login,omitempty"`
	topFigures
}

// topFigures holds the columns that all lists of flotilla top share.
type topFigures struct {
	Connections       int64   `json:"connections"`
	RequestsPerS      float64 `json:"requests_per_s"`
	ReceivedBytesPerS uint64  `json:"received_bytes_per_s"`
	SentBytesPerS     uint64  `json:"sent_bytes_per_s"`
	HeldBytes         uint64  `json:"held_bytes"`
	Waiting           int64   `json:"waiting"`
	WaitedMs          int64   `json:"waited_ms"`
	Refused           int64   `json:"refused"`
	CostUsPerS        uint64  `json:"cost_us_per_s"`
}

func newTopTable(out io.Writer, columns ...string) *cli.Table {
	return cli.NewTable(out, append(columns, "conns", "requests/s", "in/s", "out/s", "held", "waiting", "waited", "refused", "cpu")...)
}

// addRow adds a row in which the figures follow the given cells.
func (f topFigures) addRow(t *cli.Table, cells ...any) {
	t.Row(append(cells, f.Connections, fmt.Sprintf("%.1f", f.RequestsPerS), SizeCell(f.ReceivedBytesPerS), SizeCell(f.SentBytesPerS),
		SizeCell(f.HeldBytes), f.Waiting, time.Duration(f.WaitedMs)*time.Millisecond, f.Refused, CostCell(f.CostUsPerS))...)
}

// CostCell formats a cost as a percentage of one core.
func CostCell(microsPerSecond uint64) string {
	return fmt.Sprintf("%.1f%%", float64(microsPerSecond)/1e4)
}

func printTop(out io.Writer, result TopJSON, limit int) error {
	t := newTopTable(out, "node", "memory", "heap", "free")
	for _, n := range result.Nodes[:min(limit, len(result.Nodes))] {
		n.addRow(t, n.Name, SizeCell(uint64(n.MemoryLimitBytes)), SizeCell(uint64(n.MemoryUsedBytes)), SizeCell(uint64(n.MemoryFreeBytes)))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if hidden := len(result.Nodes) - limit; hidden > 0 {
		fmt.Fprintf(out, "and %d with more free memory\n", hidden)
	}
	for _, problem := range result.Errors {
		fmt.Fprintln(out, "Not observed:", report.Printable(problem))
	}

	fmt.Fprintln(out)
	t = newTopTable(out, "user")
	for _, u := range result.Users {
		u.addRow(t, cmp.Or(u.User, "-"))
	}
	if err := t.Flush(); err != nil {
		return err
	}

	fmt.Fprintln(out)
	t = newTopTable(out, "host", "port", "user", "name")
	for _, c := range result.Clients {
		user := cmp.Or(c.User, "-")
		if c.Login != "" && c.Login != c.User {
			user += " as " + c.Login
		}
		c.addRow(t, cmp.Or(c.Host, "(others)"), c.Port, user, cmp.Or(c.Name, "-"))
	}
	return t.Flush()
}
