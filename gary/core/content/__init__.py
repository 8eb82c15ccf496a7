"""Which images and other content this node needs, and from whom it gets them."""
