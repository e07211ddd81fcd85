package devcontrol

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
)

// Send sends a request to the cluster with this base port, and writes its output to out. It returns when the cluster has
// carried out the request, with the cluster's error if there is one.
func Send(ctx context.Context, basePort int, r Request, out io.Writer) error {
	if err := checkSocketDir(); err != nil {
		return err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socketPath(basePort))
	if err != nil {
		return fmt.Errorf("cannot reach flotilla dev: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	err = json.NewEncoder(conn).Encode(r)
	for responses := json.NewDecoder(conn); err == nil; {
		var next response
		switch err = responses.Decode(&next); {
		case err != nil:
		case !next.IsLast:
			fmt.Fprintln(out, next.Line)
		case next.Error != "":
			return errors.New(next.Error)
		default:
			return nil
		}
	}
	if ctx.Err() != nil {
		return errors.New("interrupted: the command may have taken effect; see flotilla node list")
	}
	return errors.New("flotilla dev has stopped before it finished the command")
}
