package quorate

import "testing"

func TestATransactionRunsOneOfItsLists(t *testing.T) {
	ctx, c := setup(t)
	key := unique(t)
	lock := mustAcquire(t, c, key, longTTL)
	claim := Txn{If: []Condition{IfAbsent(key), IfHeld(lock)}, Then: []Op{OpPut(key, []byte("ada"))}, Else: []Op{OpGet(key)}}
	won, err := c.KV.Txn(ctx, claim)
	check(t, err)
	wantEqual(t, won.Succeeded, true)
	lost, err := c.KV.Txn(ctx, claim)
	check(t, err)
	wantEqual(t, lost.Succeeded, false)
	wantEqual(t, string(lost.Entries[0].Value), "ada")

	conditions := []Condition{IfExists(key), IfValue(key, []byte("ada")), IfRevision(key, won.Revision)}
	deleted, err := c.KV.Txn(ctx, Txn{If: conditions, Then: []Op{OpDelete(key)}})
	check(t, err)
	wantEqual(t, deleted.Succeeded, true)
	check(t, lock.Release(ctx))
	for _, condition := range append(conditions, IfHeld(lock)) {
		result, err := c.KV.Txn(ctx, Txn{If: []Condition{condition}})
		check(t, err)
		wantEqual(t, result.Succeeded, false)
	}
}

func TestKeysAndEventsAreWrittenTogetherOrNotAtAll(t *testing.T) {
	ctx, c := setup(t)
	name := unique(t)
	lock := mustAcquire(t, c, name, longTTL)
	write := func(condition Condition, value string, options ...AppendOption) (TxnResult, error) {
		txn := Txn{If: []Condition{condition}, Then: []Op{OpPut(name, []byte(value))}}
		return c.KV.TxnWithEvents(ctx, txn, name, []Event{{Type: value}}, options...)
	}
	for range 2 {
		result, err := write(IfAbsent(name), "first", RequestID(name), RequireLock(lock))
		check(t, err)
		wantEqual(t, result.Succeeded, true)
		wantEqual(t, result.Appended.LastVersion, 1)
	}
	result, err := write(IfAbsent(name), "second")
	check(t, err)
	wantEqual(t, result.Succeeded, false)
	_, err = write(IfExists(name), "third", ExpectVersion(0))
	wantError(t, err, ReasonWrongExpectedVersion)
	check(t, lock.Release(ctx))
	_, err = write(IfExists(name), "fourth", RequireLock(lock))
	wantError(t, err, ErrLost)

	entry, err := c.KV.Get(ctx, name)
	check(t, err)
	wantEqual(t, string(entry.Value), "first")
	wantEqual(t, pull(t, c.Events.Read(ctx, name, Backwards()))().Version, 1)
}
