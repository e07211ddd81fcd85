package store

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// StateKeys is the content of the keys with Set.StatePrefix. A set is an application's partitions with their worker
// processes (see client/partition). These keys hold each worker's report about itself, and the history of failures. With the
// table of owners, they are the input of plan.Step.
type StateKeys struct {
	// Reports has a zero report for a key that cannot be decoded.
	Reports map[string]plan.Report
	History plan.History
	// HistoryVersion is 0 if the key is missing.
	HistoryVersion uint64
}

// State decodes the keys with Set.StatePrefix.
func (d *Decoder) State(items []client.Item) StateKeys {
	historyKey, reportPrefix := d.Set.historyKey(), d.Set.ReportKey("")
	keys, reports := StateKeys{Reports: make(map[string]plan.Report, len(items))}, make(memo[plan.Report], len(items))
	for _, item := range items {
		if name, isReport := strings.CutPrefix(item.Key, reportPrefix); isReport {
			keys.Reports[name] = reports.decode(d.reports, item)
		} else if item.Key == historyKey {
			keys.HistoryVersion = item.Version
			if json.Unmarshal(item.Value, &keys.History) != nil {
				keys.History = plan.History{}
			}
		}
	}
	d.reports = reports
	return keys
}

// Read returns all keys with a prefix, in ascending order.
func Read(ctx context.Context, c *client.Client, prefix string) (items []client.Item, err error) {
	for item, err := range c.Scan(ctx, client.Prefix(prefix)) {
		if err != nil {
			return nil, err
		}
		items = append(items, item)
	}
	return items, nil
}

// StateOf combines the two parts of a set.
func (s Set) StateOf(table TableKeys, state StateKeys) plan.State {
	return plan.State{
		Set: string(s), Table: table.Table, Version: table.Version, Wishes: table.Wishes, Reports: state.Reports, History: state.History,
	}
}

// StepWrite returns the write that stores the result of a step. It also deletes the reports of workers whose entries
// are gone.
func (s Set) StepWrite(table TableKeys, state StateKeys, r plan.Result) Write {
	w := s.TableWrite(table, r.Table)
	for name := range state.Reports {
		isNamed := func(e plan.Entry) bool { return e.Name == name }
		if !slices.ContainsFunc(r.Table.Workers, isNamed) && !slices.ContainsFunc(table.Table.Workers, isNamed) {
			w.Ops = append(w.Ops, client.DeleteOp(s.ReportKey(name)))
		}
	}
	if history := Encode(r.History); len(w.Ops) > 0 || !bytes.Equal(history, Encode(state.History)) {
		w.Conditions = append(w.Conditions, client.VersionIs(s.historyKey(), state.HistoryVersion))
		w.Ops = append(w.Ops, client.PutOp(s.historyKey(), history))
	}
	return w
}
