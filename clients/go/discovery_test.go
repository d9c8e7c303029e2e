package quorate

import (
	"errors"
	"fmt"
	"testing"
	"time"

	discoveryv1 "quorate.example/client/pb/discovery/v1"
	"quorate.example/client/quoratetest"
)

func mustRegister(t *testing.T, c *Client, service, address string, options RegisterOptions) *Registration {
	t.Helper()
	registration, err := c.Discovery.Register(t.Context(), service, address, options)
	check(t, err)
	return registration
}

func addressesOf(instances []Instance) string {
	var addresses []string
	for _, instance := range instances {
		addresses = append(addresses, instance.Address)
	}
	return fmt.Sprint(addresses)
}

func TestAWatchOfAServiceFollowsItsUsableInstancesAcrossARestore(t *testing.T) {
	ctx, c, cluster := setupAlone(t)
	next := pull(t, c.Discovery.Watch(ctx, "api"))
	wantEqual(t, addressesOf(next()), "[]")
	b := mustRegister(t, c, "api", "b:1", RegisterOptions{ID: "b", TTL: time.Hour})
	wantEqual(t, addressesOf(next()), "[b:1]")
	backup := cluster.Backup()
	other := connect(t, Options{Endpoints: cluster.Endpoints()})
	mustRegister(t, other, "api", "a:1", RegisterOptions{ID: "a", TTL: time.Hour})
	wantEqual(t, addressesOf(next()), "[a:1 b:1]")
	check(t, b.SetDraining(ctx, true))
	wantEqual(t, addressesOf(next()), "[a:1]")
	draining, err := c.Discovery.Resolve(ctx, "api", HealthDraining)
	check(t, err)
	wantEqual(t, addressesOf(draining), "[b:1]")
	other.Close()
	wantEqual(t, addressesOf(next()), "[]")
	mustRegister(t, c, "api", "lost:1", RegisterOptions{TTL: time.Hour})
	wantEqual(t, addressesOf(next()), "[lost:1]")
	cluster.Restore(backup)
	wantEqual(t, addressesOf(next()), "[b:1]")
	check(t, b.Close(ctx))
	wantEqual(t, addressesOf(next()), "[]")
}

func TestARegistrationReturnsWithItsHealthButDoesNotDisplaceItsSuccessor(t *testing.T) {
	ctx, c := setup(t)
	service := unique(t)
	// A renewal must finish in a third of the TTL.
	first := mustRegister(t, c, service, "first:1", RegisterOptions{TTL: 3 * time.Second, Zone: "z", RequestID: service})
	quoratetest.Eventually(t, "a report of health", func() bool { return first.SetHealth(ctx, HealthWarning, "slow") == nil })
	successor := mustRegister(t, c, service, "second:1", RegisterOptions{ID: first.ID(), TTL: time.Hour})
	quoratetest.Eventually(t, "a refused renewal", func() bool { return errors.Is(first.Err(), ReasonInstanceReplaced) })
	current, err := c.Discovery.Resolve(ctx, service)
	check(t, err)
	wantEqual(t, addressesOf(current), "[second:1]")
	check(t, successor.Close(ctx))
	quoratetest.Eventually(t, "the first instance", func() bool {
		instances, _ := c.Discovery.Resolve(ctx, service, HealthWarning)
		return addressesOf(instances) == "[first:1]" && instances[0].Zone == "z" && first.Err() == nil
	})
	mustRegister(t, c, service, "third:1", RegisterOptions{ID: first.ID(), TTL: time.Hour})
	check(t, first.Close(ctx))
	_, err = Call[*discoveryv1.RenewResponse](ctx, c, &discoveryv1.RenewRequest{Service: service, InstanceId: first.ID()})
	check(t, err)
}
