package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"concur"
)

func (d *driver) handleKeyspaceRequest(ctx context.Context, r request) (_ reply, err error) {
	switch r.Op {
	case "keyspace_put":
		_, err = d.keyspace.Put(ctx, r.Key, r.Value)
		return reply{}, err
	case "keyspace_get":
		result, err := d.keyspace.Get(ctx, r.Key)
		if err != nil || result.Count == 0 {
			return reply{"value": nil}, err
		}
		return reply{"value": string(result.Kvs[0].Value)}, nil
	case "keyspace_delete":
		response, err := d.keyspace.Delete(ctx, r.Prefix, clientv3.WithPrefix())
		if err != nil {
			return nil, err
		}
		return reply{"count": response.Deleted}, nil
	case "keyspace_swap":
		var conditions []clientv3.Cmp
		var puts []clientv3.Op
		for _, key := range r.Keys {
			conditions, puts = append(conditions, clientv3.Compare(clientv3.Version(key), "=", r.Version)), append(puts, clientv3.OpPut(key, r.Value))
		}
		result, err := d.keyspace.Txn(ctx, conditions, puts...)
		return reply{"succeeded": err == nil && result.Succeeded}, err
	case "keyspace_run":
		var found map[string]string
		err := d.keyspace.Run(ctx, func(tx *concur.Tx) error {
			found = findAndUpdate(tx, r)
			return nil
		})
		return reply{"found": found}, err
	case "keyspace_range":
		kvs, err := d.readRange(ctx, r)
		keys := []string{}
		for _, kv := range kvs {
			keys = append(keys, string(kv.Key))
		}
		return reply{"keys": keys}, err
	case "keyspace_watch":
		if r.Cursor == "" {
			d.keyspaceWatch, err = d.keyspace.Watch(context.Background(), r.Prefix, clientv3.WithPrefix())
		} else {
			d.keyspaceWatch, err = d.keyspace.ResumeWatch(context.Background(), r.Cursor, r.Prefix, clientv3.WithPrefix())
		}
		return reply{}, err
	case "keyspace_next":
		event, err := d.keyspaceWatch.Next(ctx)
		if err != nil {
			return nil, err
		}
		return reply{"key": string(event.Kv.Key), "value": string(event.Kv.Value), "cursor": d.keyspaceWatch.Cursor()}, nil
	}
	return nil, fmt.Errorf("unknown operation %q", r.Op)
}

// findAndUpdate leaves the errors to Run, which reports the first.
func findAndUpdate(tx *concur.Tx, r request) map[string]string {
	found := map[string]string{}
	if r.Prefix == "" {
		found, _ = tx.GetMany(r.Key)
	} else {
		entries, _ := tx.Prefix(r.Prefix, 0)
		for _, entry := range entries {
			found[entry.Key] = entry.Value
		}
	}
	if len(found) < r.Min || len(found) > r.Max {
		return found
	}

	values, _ := tx.GetMany(slices.Collect(maps.Keys(r.Add))...)
	for key, amount := range r.Add {
		old, _ := strconv.Atoi(values[key])
		tx.Put(key, strconv.Itoa(old+amount))
	}
	for _, key := range r.Delete {
		tx.Delete(key)
	}
	return found
}

func (d *driver) readRange(ctx context.Context, r request) (kvs []*mvccpb.KeyValue, err error) {
	if r.Atomic {
		result, err := d.keyspace.GetAtomic(ctx, r.Key, clientv3.WithRange(r.End))
		if err != nil {
			return nil, err
		}
		return result.Kvs, nil
	}
	pages, err := d.keyspace.Pages(ctx, 2, r.Key, clientv3.WithRange(r.End))
	for err == nil && !pages.IsDone() {
		var page []*mvccpb.KeyValue
		page, err = pages.Next(ctx)
		kvs = append(kvs, page...)
	}
	return kvs, err
}
