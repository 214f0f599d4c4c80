"""scikit-learn's parameter protocol, without a dependency on scikit-learn."""

from dataclasses import dataclass, fields
from typing import Any, Self


@dataclass(repr=False, eq=False)
class Params:
    """A dataclass whose fields are parameters. They are stored as given and validated on use, as `sklearn.base.clone` requires."""

    def get_params(self, deep: bool = True) -> dict[str, Any]:
        """Returns the parameters; with `deep`, also nested ones such as `baseline__leader`."""
        params = {field.name: getattr(self, field.name) for field in fields(self)}
        for name, value in list(params.items()):
            if deep and isinstance(value, Params):
                params.update({f"{name}__{key}": nested for key, nested in value.get_params().items()})
        return params

    def set_params(self, **params: Any) -> Self:
        """Changes parameters in place, and returns this object."""
        for key in sorted(params):
            if key not in self.get_params():
                raise ValueError(f"{type(self).__name__} has no parameter {key!r}; its parameters are {', '.join(self.get_params())}")
            name, _, nested = key.partition("__")
            if nested:
                getattr(self, name).set_params(**{nested: params[key]})
            else:
                setattr(self, name, params[key])
        return self

    def __repr__(self) -> str:
        values = ((field, repr(getattr(self, field.name))) for field in fields(self))
        return f"{type(self).__name__}({', '.join(f'{field.name}={text}' for field, text in values if text != repr(field.default))})"
