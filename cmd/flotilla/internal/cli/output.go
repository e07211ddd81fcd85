package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// WriteJSON prints v indented.
func WriteJSON(w io.Writer, v any) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(v)
}

// WithOutput makes a command call the function get and print its result. With -o json, the result is converted by
// toJSON. Otherwise it is passed to printText.
func WithOutput[T, J any](g *Globals, command *cobra.Command, get func(ctx context.Context, g *Globals, args []string) (T, error), toJSON func(T) J, printText func(io.Writer, T) error) *cobra.Command {
	command.Args = CheckArgs
	command.RunE = func(c *cobra.Command, args []string) error {
		v, err := get(c.Context(), g, args)
		switch {
		case err != nil:
			return err
		case g.Output == "json":
			return WriteJSON(c.OutOrStdout(), toJSON(v))
		}
		return printText(c.OutOrStdout(), v)
	}
	g.AddOutputFlag(command)
	return command
}

// Table prints rows in aligned columns. It quotes cells with unprintable characters: they
// could break the table or control the terminal.
type Table struct {
	w *tabwriter.Writer
}

func NewTable(out io.Writer, columns ...string) *Table {
	t := &Table{w: tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)}
	fmt.Fprintln(t.w, strings.ToUpper(strings.Join(columns, "\t")))
	return t
}

func (t *Table) Row(cells ...any) {
	for i, cell := range cells {
		if i > 0 {
			fmt.Fprint(t.w, "\t")
		}
		fmt.Fprint(t.w, report.Printable(fmt.Sprint(cell)))
	}
	fmt.Fprintln(t.w)
}

func (t *Table) Flush() error { return t.w.Flush() }

// CountText formats a number. A negative one means unknown, and is shown as a dash.
func CountText(n int64) string {
	if n < 0 {
		return "-"
	}
	return fmt.Sprint(n)
}

// IDText formats an ID. Zero means none, and is shown as a dash.
func IDText(id uint64) string {
	if id == 0 {
		return "-"
	}
	return fmt.Sprint(id)
}

// WriteJSONLine prints v on one line, for streams.
func WriteJSONLine(w io.Writer, v any) error {
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(false)
	return encoder.Encode(v)
}

// IsTerminal reports whether an input or output is a terminal.
func IsTerminal(inOrOut any) bool {
	file, ok := inOrOut.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

func PrintLosses(out io.Writer, losses []report.Loss) {
	for _, loss := range losses {
		fmt.Fprintf(out, "%s:\n", loss.Text())
		for _, command := range loss.Commands {
			fmt.Fprintf(out, "  %s\n", command)
		}
	}
}
