package admin

import (
	"context"
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// RememberLocation tells the cluster that a location has one of its backups. That has no effect below feature level 9.
func (c *Client) RememberLocation(ctx context.Context, location string) error {
	_, err := CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewBackupLocationsClient,
		func(ctx context.Context, stub flotillav1.BackupLocationsClient) (*flotillav1.RememberLocationResponse, error) {
			return stub.RememberLocation(ctx, &flotillav1.RememberLocationRequest{Location: []byte(location)})
		})
	if errors.Is(err, ErrUnknownCall) {
		return nil
	}
	return err
}

// RemembersLocation reports whether the cluster knows that it has stored a backup at a location.
func (c *Client) RemembersLocation(ctx context.Context, location string) (bool, error) {
	response, err := CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewBackupLocationsClient,
		func(ctx context.Context, stub flotillav1.BackupLocationsClient) (*flotillav1.FindLocationResponse, error) {
			return stub.FindLocation(ctx, &flotillav1.FindLocationRequest{Location: []byte(location)})
		})
	if errors.Is(err, ErrUnknownCall) {
		return false, nil
	}
	return response.GetRemembered(), err
}
