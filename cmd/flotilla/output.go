package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// writeJSON prints v indented.
func writeJSON(w io.Writer, v any) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(v)
}

// withOutput makes a command call the function get and print its result. With -o json, the result is converted by
// toJSON. Otherwise it is passed to printText.
func withOutput[T, J any](g *globals, command *cobra.Command, get func(ctx context.Context, g *globals, args []string) (T, error), toJSON func(T) J, printText func(io.Writer, T) error) *cobra.Command {
	command.Args = checkArgs
	command.RunE = func(c *cobra.Command, args []string) error {
		v, err := get(c.Context(), g, args)
		switch {
		case err != nil:
			return err
		case g.output == "json":
			return writeJSON(c.OutOrStdout(), toJSON(v))
		}
		return printText(c.OutOrStdout(), v)
	}
	g.addOutputFlag(command)
	return command
}

// table prints rows in aligned columns. It quotes cells with unprintable characters: they
// could break the table or control the terminal.
type table struct {
	w *tabwriter.Writer
}

func newTable(out io.Writer, columns ...string) *table {
	t := &table{w: tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)}
	fmt.Fprintln(t.w, strings.ToUpper(strings.Join(columns, "\t")))
	return t
}

func (t *table) row(cells ...any) {
	for i, cell := range cells {
		if i > 0 {
			fmt.Fprint(t.w, "\t")
		}
		fmt.Fprint(t.w, report.Printable(fmt.Sprint(cell)))
	}
	fmt.Fprintln(t.w)
}

func (t *table) flush() error { return t.w.Flush() }

// countText formats a number. A negative one means unknown, and is shown as a dash.
func countText(n int64) string {
	if n < 0 {
		return "-"
	}
	return fmt.Sprint(n)
}

// idText formats an ID. Zero means none, and is shown as a dash.
func idText(id uint64) string {
	if id == 0 {
		return "-"
	}
	return fmt.Sprint(id)
}

// writeJSONLine prints v on one line, for streams.
func writeJSONLine(w io.Writer, v any) error {
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(false)
	return encoder.Encode(v)
}
