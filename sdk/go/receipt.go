package concur

import (
	"context"
	"slices"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"

	"concur/adminpb"
)

// A ReceiptStatus says where the keys of one erasure may still be.
type ReceiptStatus struct {
	ID ReceiptID
	// IsComplete reports that no known copy remains. A later restore or recovery can open the receipt again.
	IsComplete bool
	// Namespaces and OrderedAt say where and when the erasure was ordered. They are empty if that was
	// before the cluster was restored.
	Namespaces []string
	OrderedAt  time.Time
	// CompletedAt is when the last known copy was removed. It is zero unless the receipt is complete.
	CompletedAt time.Time
	// Remaining has the first 100 of the known copies that may still have the keys, and RemainingCount counts all.
	Remaining      []RemainingCopy
	RemainingCount uint64
	// Notes say what the audit log cannot vouch for.
	Notes []string
}

// A RemainingCopy is a place that may have erased keys.
type RemainingCopy struct {
	// Kind is a word such as "history", "node" or "backup". Later releases may add kinds.
	Kind string
	// Name is that of the node, the namespace or the keyspace, or the ID of the backup.
	Name string
	// Namespace is the one whose data it has.
	Namespace   string
	Description string
}

// A ReceiptOption modifies [Cluster.Receipt] and [Cluster.OpenReceipts].
type ReceiptOption func(*receiptOptions)

type receiptOptions struct{ namespace string }

// AsRootOf logs in at the members of a namespace, whose root then sees that namespace's receipts.
// An operator needs no such option, and sees all receipts either way.
func AsRootOf(namespace string) ReceiptOption {
	return func(options *receiptOptions) { options.namespace = namespace }
}

// ParseReceiptID is the inverse of [ReceiptID.String].
func ParseReceiptID(text string) (ReceiptID, error) {
	id, err := strconv.ParseUint(text, 16, 64)
	if err != nil {
		return 0, rejectf(codes.InvalidArgument, "concur: %q is not the ID of a receipt, which has up to 16 hexadecimal digits", text)
	}
	return ReceiptID(id), nil
}

// Receipt follows an erasure, as `concur audit receipt` does. Any operator may call it, and a namespace's
// root with [AsRootOf]. It needs the directory's quorum, and fails with the code NotFound if the audit log
// has no such receipt.
func (c *Cluster) Receipt(ctx context.Context, id ReceiptID, options ...ReceiptOption) (ReceiptStatus, error) {
	request := &adminpb.GetReceiptRequest{ErasureId: uint64(id), Namespace: collectReceiptOptions(options).namespace}
	response, err := c.Admin.GetReceipt(ctx, request)
	if err != nil {
		return ReceiptStatus{}, err
	}
	return decodeReceipt(response), nil
}

// OpenReceipts lists the receipts that are not complete, oldest first. It has the needs of [Cluster.Receipt].
func (c *Cluster) OpenReceipts(ctx context.Context, options ...ReceiptOption) ([]ReceiptStatus, error) {
	var receipts []ReceiptStatus
	request := &adminpb.ListOpenReceiptsRequest{Namespace: collectReceiptOptions(options).namespace}
	for {
		page, err := c.Admin.ListOpenReceipts(ctx, request)
		if err != nil {
			return nil, err
		}
		for _, message := range page.Receipts {
			receipts = append(receipts, decodeReceipt(message))
		}
		if page.NextAfterId == 0 {
			break
		}
		request.AfterId = page.NextAfterId
	}

	slices.SortStableFunc(receipts, func(a, b ReceiptStatus) int { return a.OrderedAt.Compare(b.OrderedAt) })
	return receipts, nil
}

func collectReceiptOptions(options []ReceiptOption) (collected receiptOptions) {
	for _, option := range options {
		option(&collected)
	}
	return collected
}

func decodeReceipt(message *adminpb.ReceiptStatus) ReceiptStatus {
	receipt := ReceiptStatus{
		ID:             ReceiptID(message.ErasureId),
		IsComplete:     message.IsComplete,
		Namespaces:     message.Namespaces,
		OrderedAt:      timeOrZero(message.TimeMs),
		CompletedAt:    timeOrZero(message.CompletedMs),
		RemainingCount: message.RemainingCount,
		Notes:          message.Notes,
	}
	for _, place := range message.Remaining {
		decoded := RemainingCopy{Kind: place.Kind, Name: place.Name, Namespace: place.Namespace, Description: place.Description}
		receipt.Remaining = append(receipt.Remaining, decoded)
	}
	return receipt
}

func timeOrZero(milliseconds uint64) time.Time {
	if milliseconds == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(milliseconds))
}
