package runcmd

import (
	"io"
	"log"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/pflag"
	"google.golang.org/grpc/grpclog"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/logqueue"
)

// logFlags holds the flags that configure a server's log.
type logFlags struct {
	level  string
	format string
}

func (l *logFlags) add(flags *pflag.FlagSet, level string) {
	flags.StringVar(&l.level, "log-level", level, "lowest level to log: `debug|info|warn|error`")
	flags.StringVar(&l.format, "log-format", "text", "log format: `text|json`")
}

func (l *logFlags) logger(w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(l.level)); err != nil {
		return nil, cli.Usagef("--log-level %q: want debug, info, warn or error", l.level)
	}
	options := &slog.HandlerOptions{Level: level, ReplaceAttr: plainErrors}
	handler := func(w io.Writer) slog.Handler { return slog.NewTextHandler(w, options) }
	switch l.format {
	case "text":
	case "json":
		handler = func(w io.Writer) slog.Handler { return slog.NewJSONHandler(w, options) }
	default:
		return nil, cli.Usagef("--log-format %q: want text or json", l.format)
	}
	return logqueue.NewLogger(w, handler), nil
}

// plainErrors logs only the message of an error. Some errors would add a stack trace of many
// lines.
func plainErrors(_ []string, a slog.Attr) slog.Attr {
	if err, ok := a.Value.Any().(error); ok {
		a.Value = slog.StringValue(err.Error())
	}
	return a
}

// CaptureLibraries redirects the output of libraries to w. By default they write directly to
// stderr, and a server must never block on that.
func CaptureLibraries(w io.Writer) {
	log.SetOutput(w)
	infoLog, warningLog, errorLog := io.Discard, io.Discard, io.Discard // Each writer also receives the more severe messages.
	switch strings.ToLower(os.Getenv("GRPC_GO_LOG_SEVERITY_LEVEL")) {
	case "info":
		infoLog = w
	case "warning":
		warningLog = w
	default:
		errorLog = w
	}
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(infoLog, warningLog, errorLog))
}
